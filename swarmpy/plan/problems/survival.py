"""What the loss of nodes would leave down. The leader's own planners decide that, on a draft of the state."""

from collections.abc import Generator, Iterator, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.model import status_text
from swarmpy.model.lifecycle import MESSAGE_DOWN, NodeState, TaskState
from swarmpy.model.objects import Node, NodeStatus, Service, Task
from swarmpy.model.reasons import ProblemReason
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.pipeline.reconcile import Planner
from swarmpy.plan.problem_types import Facts, Problem, Severity
from swarmpy.plan.problems.memory import MemoryUse, shortages
from swarmpy.plan.problems.nodes import majority, manager_role, managers_of
from swarmpy.plan.releases.history import stack_of
from swarmpy.plan.scheduler.pending import pending_reason
from swarmpy.plan.volume_lifecycle.notes import left_behind
from swarmpy.plan.volumes import replicas
from swarmpy.plan.volumes.affinity import protects_data
from swarmpy.plan.volumes.survey import awaited_names
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

MAX_PLANS = 20
"""The most plans that are run for each simulated loss.

One plan places up to 1,000 tasks, and two or three plans are usual.
"""
_LABELS = {
    ProblemReason.LOSES_QUORUM: "Would lose quorum",
    ProblemReason.LOSES_DATA: "Would start without its data",
    ProblemReason.DEGRADED: "Would be degraded",
    ProblemReason.STAYS_DOWN: "Would stay down",
    ProblemReason.DOWN_WITHOUT_QUORUM: "Would stay down",
    ProblemReason.LACKS_MEMORY: "Would run out of memory",
}
_MEMORY_FIX = "add memory or a node; if another node has room, steer the services there with --reserve-memory"
_UNMEASURED = MemoryUse()
_VOLUME_CAUSE = "volume"
_CAUSES: dict[status_text.PendingReason, tuple[str, str]] = {
    "resources": ("no room", "add a node, or lower the reservations"),
    "host-port": ("host port", "add a node, or publish the port through the routing mesh"),
    "max-replicas": ("replica limit", "add a node, or raise --replicas-max-per-node"),
    "constraints": ("constraint", "let another node satisfy its constraints, or relax them"),
    "other": ("no suitable node", "add a node that can run it"),
}
"""The cause and the fix that are reported for a task that no node fits."""


@dataclass(frozen=True, slots=True)
class _Damage:
    """What one loss does to a service, or to the cluster."""

    service: Service | None
    severity: Severity
    reason: ProblemReason
    cause: str
    detail: str
    fix: str


Steps = Generator[None, None, list[Problem]]


def each_node(facts: Facts, use: MemoryUse = _UNMEASURED) -> Steps:
    """Return what the loss of any one node would do. The caller can do other work at each `yield`.

    Waiting for a volume is only a warning here, because that is how a database protects its data. So is a
    lack of memory, which changes with the load.
    """
    simulation = _Simulation(facts, use)
    grouped: dict[tuple[str, str, str], list[tuple[Node, _Damage]]] = {}
    for node in facts.state.nodes:
        if not is_reachable(node):
            continue
        damages = yield from simulation.lose([node])
        for damage in damages:
            key = (damage.service.id if damage.service else "", damage.reason, damage.cause)
            grouped.setdefault(key, []).append((node, damage))
    problems = []
    for found in grouped.values():
        (first, damage), names = found[0], listed(node.hostname for node, _ in found)
        where = f"without any one of {names}; without {first.hostname}" if found[1:] else f"without {names}"
        is_mild = damage.cause == _VOLUME_CAUSE or damage.reason == ProblemReason.LACKS_MEMORY
        problems.append(_problem(damage, where, "warning" if is_mild else damage.severity))
    return problems


def without(facts: Facts, nodes: Sequence[Node], use: MemoryUse = _UNMEASURED) -> Steps:
    """Return what the loss of all these nodes at once would do."""
    where = f"without {listed(node.hostname for node in nodes)}"
    damages = yield from _Simulation(facts, use).lose(nodes)
    return [_problem(damage, where, damage.severity) for damage in damages]


def _problem(damage: _Damage, where: str, severity: Severity) -> Problem:
    service = damage.service
    label = _LABELS[damage.reason]
    return Problem(
        kind="survival",
        subject=f"{service.id if service else 'cluster'}/{label}/{damage.cause}",
        name=service.name if service else "Cluster",
        severity=severity,
        reason=damage.reason,
        label=f"{label}: {damage.cause}" if damage.cause else label,
        detail=f"{where}, {damage.detail}",
        fix=damage.fix,
        link=f"services/{service.id}" if service else "nodes",
        stack=stack_of(service) if service else "",
    )


class _Simulation:
    """Simulates one loss of nodes after another.

    The simulations share a planner, which then examines only what differs.
    """

    def __init__(self, facts: Facts, use: MemoryUse = _UNMEASURED) -> None:
        self._use = use
        self._facts = facts
        self._planner = Planner()

    def lose(self, nodes: Sequence[Node]) -> Generator[None, None, list[_Damage]]:
        """Return the damage that remains once the planners have done what they can."""
        now = self._facts.now
        before = self._facts.state
        silent = NodeStatus(state=NodeState.DOWN, message=MESSAGE_DOWN, since=now)
        down = (replace(node, status=replace(silent, address=node.status.address)) for node in nodes)
        after = before.with_changes(map(Put, down), before.version + 1, now)
        quorum = self._lost_quorum(nodes)
        if quorum is None:
            after = after.with_changes(replicas.assume_failovers(now, after), after.version + 1, now)
            after = yield from self._settle(after)
        lost: dict[str, list[Task]] = {}
        for task in (task for node in nodes for task in before.tasks_on(node.id) if _serves(before, task)):
            lost.setdefault(task.service_id, []).append(task)
        damages = [quorum] if quorum else []
        moves: list[tuple[Task, str]] = []
        for key, tasks in lost.items():
            if (service := before.services.get(key)) is not None and not service.view.is_job:
                damages += _damage(after, service, tasks, has_quorum=quorum is None)
                moves += _moves(after, tasks)
                yield
        for name, detail in shortages(before, self._use, moves):
            damages.append(_Damage(None, "critical", ProblemReason.LACKS_MEMORY, name, detail, _MEMORY_FIX))
        return damages

    def _lost_quorum(self, nodes: Sequence[Node]) -> _Damage | None:
        facts = self._facts
        lost = {node.id for node in nodes}
        managers = managers_of(facts.state)
        left = sum(
            node.id not in lost and manager_role(node, facts.leader, facts.reachable) != "unreachable"
            for node in managers
        )
        if left >= majority(len(managers)) or lost.isdisjoint(node.id for node in managers):
            return None
        detail = (
            f"{left} of {len(managers)} managers would remain and {majority(len(managers))} must: "
            "other tasks keep running, but nothing is replaced or deployed"
        )
        fix = "keep 3 or 5 managers running; add one with 'swarmpy node promote NODE'"
        return _Damage(None, "critical", ProblemReason.LOSES_QUORUM, "", detail, fix)

    def _settle(self, state: ClusterState) -> Generator[None, None, ClusterState]:
        """Commit plans until nothing changes. Volume surveys are assumed to find no unknown volume."""
        for _ in range(MAX_PLANS):
            changes = (yield from self._planner.plan_steps(self._facts.now, state)).changes or tuple(
                Put(replace(task, volumes_surveyed=True))
                for task in state.unassigned_tasks()
                if not task.volumes_surveyed and awaited_names(state, task)
            )
            if not changes:
                break
            state = state.with_changes(changes, state.version + 1, self._facts.now)
        return state


def _serves(state: ClusterState, task: Task) -> bool:
    """Return whether the task runs, or is about to, on a node that is up."""
    is_placed = TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING
    is_wanted = task.desired <= TaskState.RUNNING and not task.only_pulls and not task.is_canary
    return is_placed and is_wanted and is_reachable(state.nodes.get(task.node_id))


def _moves(state: ClusterState, lost: list[Task]) -> Iterator[tuple[Task, str]]:
    """Yield each of a service's lost tasks whose replacement has yet to start, with the replacement's node
    ID.
    """
    slots = {task.slot_key: task for task in lost}
    for task in (state.task_map_of(lost[0].service_id) or {}).values():
        if task.slot_key in slots and task.status.state < TaskState.RUNNING and _serves(state, task):
            yield slots[task.slot_key], task.node_id


def _damage(
    state: ClusterState, service: Service, lost: list[Task], *, has_quorum: bool
) -> Iterator[_Damage]:
    slots = {task.slot_key for task in lost}
    tasks = (state.task_map_of(service.id) or {}).values()
    successors = [task for task in tasks if task.slot_key in slots and task.desired <= TaskState.RUNNING]
    placed = [task for task in successors if _serves(state, task)]
    if not protects_data(state, service) and (notes := left_behind(state, placed)):
        fix = f"run 'swarmpy service update --volume-affinity auto {service.name}'"
        detail = notes[0].replace(" left volume ", " would leave volume ", 1).partition(":")[0]
        yield _Damage(service, "critical", ProblemReason.LOSES_DATA, "", detail, fix)
    if not (missing := slots - {task.slot_key for task in placed}):
        return
    left = len({task.slot_key for task in tasks if _serves(state, task)})
    if left and (service.view.is_global or not has_quorum):
        return
    pending = [task for task in successors if task.slot_key in missing and not task.node_id]
    cause, reason, fix = _explain(service, pending, has_quorum=has_quorum)
    detail = f"{left} of {left + len(missing)} tasks would run: {reason}"
    if left:
        yield _Damage(service, "warning", ProblemReason.DEGRADED, cause, detail, fix)
    elif has_quorum:
        yield _Damage(service, "critical", ProblemReason.STAYS_DOWN, cause, detail, fix)
    else:
        yield _Damage(service, "critical", ProblemReason.DOWN_WITHOUT_QUORUM, cause, detail, fix)


def _explain(service: Service, pending: Sequence[Task], *, has_quorum: bool) -> tuple[str, str, str]:
    """Return the cause, the reason and the fix for tasks that get no replacement with a node."""
    if not has_quorum:
        return "lost quorum", "no leader would replace them", "keep 3 or 5 managers running"
    if service.view.is_global:
        return (
            "constraint",
            "no other node runs this global service",
            "let another node satisfy its constraints",
        )
    if not pending:
        fix = "use --restart-condition any, without --restart-max-attempts"
        return "restart policy", "its restart policy allows no replacement", fix
    error = pending[0].status.err or "it could not be placed"
    reason = status_text.pending_reason(error)
    if reason in status_text.VOLUME_REASONS:
        fix = "replicate its volumes with 'swarmpy volume replicate' or x-replicated, and keep snapshots"
        return _VOLUME_CAUSE, status_text.without_remedy(error), fix
    if pending[0].status.err and pending_reason(pending[0]) is None:  # the allocator has refused it
        return "no free address", error, "run fewer tasks on that network"
    cause, fix = _CAUSES[reason]
    return cause, error, fix
