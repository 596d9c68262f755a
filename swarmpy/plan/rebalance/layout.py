"""A what-if copy of the tasks on all nodes, and the local search that evens them out.

A service's imbalance is the sum of its squared task counts per branch, taken for each level of its spread
preferences and then for nodes, and compared in that order. This function is M-convex: taking the best single
move until none helps reaches the optimum, and does so with the fewest moves.
"""

from collections import Counter
from collections.abc import Sequence

from msgspec.structs import replace

from swarmpy.model.lifecycle import holds_resources
from swarmpy.model.objects import Task
from swarmpy.plan import constraints
from swarmpy.plan.nodes.status import is_last_resort
from swarmpy.plan.scheduler.filters import (
    NodeInfo,
    Requirements,
    build_node_info,
    has_capacity,
    passes_static_filters,
    task_requirements,
)
from swarmpy.plan.scheduler.node_set import tiebreak_key
from swarmpy.plan.scheduler.ranking import score_node
from swarmpy.state.cluster_state import ClusterState

Branch = tuple[str, ...]
"""A node's values of the first few spread labels. At the last level, its ID follows them."""


class Layout:
    """The tasks that hold resources on each node, with the scheduler's accounting of them."""

    def __init__(self, state: ClusterState) -> None:
        nodes = sorted(state.nodes, key=lambda node: tiebreak_key(node.id), reverse=True)
        self.infos = {
            node.id: build_node_info(node, rank, state.tasks_on(node.id)) for rank, node in enumerate(nodes)
        }
        self._tasks = {
            node.id: {task.id: task for task in state.tasks_on(node.id) if holds_resources(task.status.state)}
            for node in nodes
        }

    def remove(self, task_id: str, node_id: str) -> None:
        """Take a task off a node, if it is there."""
        if (task := self._tasks.get(node_id, {}).pop(task_id, None)) is None:
            return
        info = self.infos[node_id]
        required = task_requirements(task)
        if required.ports or required.generic:  # `remove_task` does not release these
            self.infos[node_id] = build_node_info(info.node, info.rank, list(self._tasks[node_id].values()))
        else:
            info.remove_task(task, required)

    def move(self, task: Task, source: str, target: str) -> None:
        """Move a running task from one node to another."""
        self.remove(task.id, source)
        info = self.infos[target]
        required = task_requirements(task)
        self._tasks[target][task.id] = moved = replace(task, generic=info.claim_generic(required))
        info.add_task(moved, required)


class Replicas:
    """One service's tasks in a layout. `movable` are those that the search may move."""

    def __init__(self, layout: Layout, required: Requirements, movable: Sequence[Task]) -> None:
        self._layout = layout
        self.required = required
        self.service_id = movable[0].service_id
        self.movable: dict[str, list[Task]] = {}
        """By present node. The last one moves first, so a task that has moved is the next to move on."""
        for task in movable:
            self.movable.setdefault(task.node_id, []).append(task)
        self._eligible = {
            key
            for key, info in layout.infos.items()
            if info.ready and not is_last_resort(info.node) and passes_static_filters(required, info)
        }
        self._branches: dict[str, list[Branch]] = {}
        self._counts = Counter[Branch]()
        for key, info in layout.infos.items():
            path = (*(constraints.lookup(label, info.node) or "" for label in required.spread), key)
            self._branches[key] = [path[: depth + 1] for depth in range(len(path))]
            self._count(key, info.active_by_service.get(self.service_id, 0))

    def _count(self, node_id: str, delta: int) -> None:
        for branch in self._branches[node_id]:
            self._counts[branch] += delta

    def fits(self, node_id: str) -> bool:
        """Return whether the scheduler's filters admit one more task on the node."""
        info = self._layout.infos[node_id]
        return node_id in self._eligible and has_capacity(self.required, info, self.service_id)

    def gain(self, source: str, target: str) -> tuple[int, ...]:
        """Return by how much a move would lower the imbalance at each level."""
        return tuple(
            0 if old == new else self._counts[old] - self._counts[new] - 1
            for old, new in zip(self._branches[source], self._branches[target], strict=True)
        )

    def move(self, source: str, target: str) -> None:
        """Move one task."""
        task = self.movable[source].pop()
        self.movable.setdefault(target, []).append(task)
        self._layout.move(task, source, target)
        self._count(source, -1)
        self._count(target, 1)

    def improve(self) -> bool:
        """Make the move that lowers the imbalance most, and return whether there was one.

        Among nodes with the same labels, only the first and the last in the scheduler's ranking can matter.
        """
        ranked = sorted(self._layout.infos.values(), key=lambda info: score_node(info, self.service_id, {}))
        sources: dict[Branch, NodeInfo] = {}
        targets: dict[Branch, NodeInfo] = {}
        for info in ranked:
            labels = self._branches[info.node.id][-1][:-1]
            if self.movable.get(info.node.id):
                sources[labels] = info
            if labels not in targets and self.fits(info.node.id):
                targets[labels] = info
        options = [
            (
                self.gain(old.node.id, new.node.id),
                old.active_tasks - new.active_tasks,
                old.node.id,
                new.node.id,
            )
            for old in sources.values()
            for new in targets.values()
        ]
        if not options:
            return False
        gain, _, source, target = max(options)
        if gain <= (0,) * len(gain):
            return False
        self.move(source, target)
        return True


def even_out(layout: Layout, services: Sequence[Replicas], *, totals: bool) -> None:
    """Move tasks until no move helps. With `totals`, also even out the number of tasks on each node."""
    changed = True
    while changed:  # one service's moves can make room for another's
        changed = False
        for replicas in services:
            while replicas.improve():
                changed = True
        while totals and _improve_totals(layout, services):
            changed = True


def _improve_totals(layout: Layout, services: Sequence[Replicas]) -> bool:
    """Move a task from a full node to an emptier one, if that leaves its service as balanced as it is."""
    ranked = sorted(layout.infos.values(), key=lambda info: score_node(info, "", {}))
    for old in reversed(ranked):
        source = old.node.id
        present = [replicas for replicas in services if replicas.movable.get(source)]
        present.sort(key=lambda replicas: replicas.movable[source][-1].node_id == source)  # moved ones first
        for new in ranked:
            if old.active_tasks - new.active_tasks <= 1:
                break
            for replicas in present:
                if replicas.fits(new.node.id) and not any(replicas.gain(source, new.node.id)):
                    replicas.move(source, new.node.id)
                    return True
    return False
