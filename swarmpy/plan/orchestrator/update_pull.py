"""Pull before stopping: a stop-first update keeps a slot's old task until the new image is on the node.

The new task cannot fetch the image itself, because it may get a node only after the old one has released its
ports, reservations and volumes. A *pull task* goes first. It has the new image and asks for nothing else, so
it fits beside the old task, and agents prepare it like any other. It is never started. Once
it is prepared, the real task takes its place. If it is rejected, the slot has failed with the old task still
running, as in a start-first update.
"""

from functools import cached_property, lru_cache

from msgspec.structs import replace

from swarmpy.model import images
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import PULL_LABEL, PULLED_ON_LABEL, Service, Task
from swarmpy.model.specs import compact_json, parse_spec
from swarmpy.plan.constraints import node_matches
from swarmpy.plan.lookup.namespaces import partners
from swarmpy.plan.nodes.status import is_usable
from swarmpy.plan.orchestrator import sick_nodes
from swarmpy.plan.orchestrator.promotion import stopping_tasks
from swarmpy.plan.orchestrator.slot_index import SlotIndex
from swarmpy.plan.orchestrator.slots import Slot, new_task, retire
from swarmpy.plan.orchestrator.update_failures import PAUSED, ROLLBACK_PAUSED
from swarmpy.plan.scheduler import capacity
from swarmpy.plan.scheduler.filters import task_requirements
from swarmpy.plan.types import Plan
from swarmpy.plan.volumes import checkpoints
from swarmpy.plan.volumes.homes import home_node_id
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

_NO_PROGRAM = "/dev/null"
"""The command of a pull task.

The Engine creates no container without a command, and could never start this one.
"""


class PullTasks:
    """Creates a service's pull tasks during one plan."""

    def __init__(self, state: ClusterState, service: Service) -> None:
        self._state = state
        self._service = service

    def instead_of(self, new: Task, old: Task, slot: Slot) -> Task | None:
        """Return the pull task to create instead of `new`, or None if there is no reason to keep `old`.

        Under an unchanged image name there is nothing to wait for, because a node can use the image it has,
        unless the slot must leave that node.
        """
        serves = old.desired is TaskState.RUNNING and old.status.state is TaskState.RUNNING
        if not serves or slot.kept:
            return None
        if new.view.container.image == old.view.container.image and not self._must_leave(new, old):
            return None
        node_id = new.node_id or home_node_id(self._state, self._service, new)
        if node_id and not new.node_id and not _fits(self._state, new, node_id, slot):
            return None  # whether it waits for its data or leaves them is the scheduler's decision
        if not node_id and _fits(self._state, new, old.node_id, slot) and not self._would_move(new, old):
            node_id = old.node_id
        return replace(
            new,
            template=_pull_template(new.template),
            endpoint="{}",
            desired=TaskState.READY,
            node_id=node_id,
            labels={**new.labels, PULL_LABEL: ""},
        )

    def _must_leave(self, new: Task, old: Task) -> bool:
        """Return whether `new` has to run on another node than `old`, and one can take it."""
        node = self._state.nodes.get(old.node_id)
        if node is None or (is_usable(node) and node_matches(new.view.placement.constraints, node)):
            return False
        return bool(capacity.estimate(self._state, new, 1, self._state.nodes, lambda _: False).count)

    def _would_move(self, new: Task, old: Task) -> bool:
        """Return whether the scheduler should choose the new task's node, because another node has fewer
        tasks than the node of `old` will.

        The scheduler sees only what the pull task needs. A task that needs more, such as reservations or
        ports, therefore stays on the node where it is known to fit.
        """
        needs = task_requirements(new)
        if partners(self._state, self._service):
            return False
        if needs.cpus or needs.memory or needs.generic or needs.ports or needs.max_replicas:
            return False
        own, total = self._loads[old.node_id]
        lighter = [node for node in self._state.nodes if self._loads[node.id] < (own - 1, total - 1)]
        return bool(capacity.estimate(self._state, new, 1, lighter, lambda _: False).count)

    @cached_property
    def _loads(self) -> dict[str, tuple[int, int]]:
        """By node, how many live tasks it has of the service, and in total."""
        loads = {}
        for node in self._state.nodes:
            live = [
                task.service_id for task in self._state.tasks_on(node.id) if task.desired <= TaskState.RUNNING
            ]
            loads[node.id] = live.count(self._service.id), len(live)
        return loads


def pulling_slots(slot_index: SlotIndex) -> list[Slot]:
    """Return the slots whose newest live task is a pull task."""
    slots = (slot_index.slots[slot_key] for slot_key in sorted(slot_index.preparing))
    return [slot for slot in slots if slot.live[-1].only_pulls]


def withdraw_pulls(service: Service, slot_index: SlotIndex) -> Plan:
    """Delete the pull tasks of a start-first service that are older than the service's last change.

    That change may have switched the update order. The update creates the pull tasks again that it still
    needs.
    """
    pulls = (slot.live[-1] for slot in pulling_slots(slot_index) if len(slot.live) > 1)
    stale = (pull for pull in pulls if pull.created_at < service.updated_at)
    return Plan(tuple(Delete("task", pull.id, "its service has changed") for pull in stale))


def finish_pulls(now: int, state: ClusterState, service: Service, slot_index: SlotIndex) -> Plan:
    """Replace each pull task that has done its work with the real task, and stop the old one."""
    changes: list[Change] = []
    paused = service.update is not None and service.update.state in (PAUSED, ROLLBACK_PAUSED)
    for slot in pulling_slots(slot_index):
        *older, pull = slot.live
        if older and (paused or pull.spec_version != service.spec_version):
            changes.append(Delete("task", pull.id, "its update is paused or superseded"))
        elif any(sick_nodes.postpones_update(state, service, old) for old in older):
            continue
        elif not older or pull.status.state is TaskState.READY:
            if not (older and checkpoints.delays_stop(state, service)):
                changes += _hand_over(now, state, service, slot)
        elif pull.node_id and pull.status.state < TaskState.ASSIGNED and not _fits(state, pull, pull.node_id):
            unbound = new_task(now, state, service, slot, origin="pull", replaces=pull.replaces)
            retry = PullTasks(state, service).instead_of(unbound, older[-1], slot)
            if retry is None:
                changes += _hand_over(now, state, service, slot)
            elif retry.node_id != pull.node_id:
                reason = f"the node of task {pull.name} takes no new tasks"
                changes += [Delete("task", pull.id, reason), Put(replace(retry, labels=pull.labels), reason)]
    return Plan(tuple(changes))


def _hand_over(now: int, state: ClusterState, service: Service, slot: Slot) -> list[Change]:
    *older, pull = slot.live
    reason = f"service {service.name} was updated (stop-first, after its pull)"
    changes: list[Change] = [Put(retire(old, now), reason) for old in older]
    task = new_task(
        now, state, service, slot, origin="pulled", replaces=pull.replaces, desired=TaskState.READY
    )
    labels = {key: value for key, value in pull.labels.items() if key != PULL_LABEL}
    if pull.status.state is TaskState.READY and not task.node_id and not home_node_id(state, service, task):
        labels[PULLED_ON_LABEL] = pull.node_id
        stopping = older or stopping_tasks(state, slot, pull)
        if stopping and not _fits(state, task, pull.node_id) and _fits(state, task, pull.node_id, slot):
            return changes  # until the old task has made room, the scheduler would choose another node
    return [*changes, Delete("task", pull.id, reason), Put(replace(task, labels=labels), reason)]


def _fits(state: ClusterState, task: Task, node_id: str, instead_of: Slot | None = None) -> bool:
    node = state.nodes.get(node_id)
    nodes = [node] if node is not None else []
    gone = {item.id for item in instead_of.tasks} if instead_of else set()
    return bool(capacity.estimate(state, task, 1, nodes, lambda other: other.id in gone).count)


@lru_cache(maxsize=256)
def _pull_template(template: str) -> str:
    """Return the parts of a task template that say which image to fetch, where, and when to try again."""
    full = parse_spec(template)
    container = full["ContainerSpec"]
    labels = container.get("Labels") or {}
    pulled = {
        "Image": container["Image"],
        "Command": [_NO_PROGRAM],
        "Labels": {key: labels[key] for key in (images.LABEL, images.PLATFORMS_LABEL) if key in labels},
    }
    placement = {key: value for key, value in (full.get("Placement") or {}).items() if key != "MaxReplicas"}
    return compact_json(
        {"ContainerSpec": pulled, "Placement": placement, "RestartPolicy": full.get("RestartPolicy")}
    )
