"""Stop-first order in slots that have two live tasks.

`fall_back` unblocks a start-first update in a slot whose new task fits only where the old one is: that may
hold the last place under the replica limit, a host-mode port, or reserved resources. `enforce_order` and
`end_overlaps` end an overlap that the service or its volumes no longer allow.
"""

from msgspec.structs import replace

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan.lookup.namespaces import sharers_of
from swarmpy.plan.orchestrator.moves import is_rebalancing
from swarmpy.plan.orchestrator.slot_index import SlotIndex
from swarmpy.plan.orchestrator.slots import Slot, is_dirty, new_task, retire
from swarmpy.plan.orchestrator.update import effective_config
from swarmpy.plan.orchestrator.update_failures import is_updating
from swarmpy.plan.orchestrator.update_pull import PullTasks
from swarmpy.plan.scheduler import capacity
from swarmpy.plan.scheduler.pending import pending_reason
from swarmpy.plan.types import EMPTY_PLAN, Plan
from swarmpy.plan.volumes import data
from swarmpy.plan.volumes.homes import home_node_id
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

LABEL = "io.swarmpy.stop-first"
"""Task label: why the task could not start before its predecessor stopped."""


def unplaced_slots(service: Service | None, slot_index: SlotIndex) -> list[Slot]:
    """Return the slots in which an update has a task without a node next to the old task."""
    if service is None or not slot_index.changing or not is_updating(service):
        return []
    slots = (slot_index.slots[slot_key] for slot_key in sorted(slot_index.changing))
    unplaced = []
    for slot in slots:
        live = slot.live
        if (
            len(live) > 1
            and live[-1].status.state < TaskState.ASSIGNED
            and live[-1].desired == TaskState.RUNNING
            and live[-1].spec_version == service.spec_version
        ):
            unplaced.append(slot)
    return unplaced


def fall_back(now: int, state: ClusterState, service: Service, slot_index: SlotIndex) -> Plan:
    """Fall back to stop-first in each slot whose new task is blocked only by its old task.

    The old task is stopped, and the new task is created again, as one that waits for that stop.
    """
    changes: list[Change] = []
    tick = now - now % SECOND
    wake_at = None
    for slot in unplaced_slots(service, slot_index):
        *older, blocked = slot.live
        tied_to = blocked.node_id or home_node_id(state, service, blocked)
        obstacle = _own_obstacle(tick, state, slot_index, slot, tied_to)
        lacks_address = blocked.status.state == TaskState.PENDING and pending_reason(blocked) is None
        if obstacle == "" and not lacks_address:
            wake_at = tick + SECOND  # this plan may give the room elsewhere to another task
        if not obstacle:
            continue
        task = new_task(
            now, state, service, slot, origin="stop-first", replaces=older[-1].id, desired=TaskState.READY
        )
        reason = f"service {service.name} is updated stop-first in this slot: {obstacle}"
        task = replace(task, labels={LABEL: obstacle})
        if (pull := PullTasks(state, service).instead_of(task, older[-1], slot)) is None:
            changes += [Put(retire(old, now), reason) for old in older]
        changes += [Delete("task", blocked.id, reason), Put(pull or task, reason)]
    return Plan(tuple(changes), wake_at)


def enforce_order(now: int, state: ClusterState, service: Service, slot_index: SlotIndex) -> Plan:
    """Leave one running task in each slot of a stop-first service, unless a rebalance is moving it.

    A slot has several if the order changed during a start-first update or move. The newest stays, because it
    has the traffic, unless only an older one has the service's spec.
    """
    if "start-first" in (service.update_order, effective_config(service).order):
        return EMPTY_PLAN
    changes: list[Change] = []
    for slot_key in sorted(slot_index.changing):
        running = [task for task in slot_index.slots[slot_key].live if task.status.state is TaskState.RUNNING]
        if len(running) < 2 or is_rebalancing(service, running[-1]):
            continue
        current = [task for task in running if not is_dirty(service, task, state.nodes.get(task.node_id))]
        stays = (current or running)[-1]
        reason = f"service {service.name} is stop-first, and task {stays.name} runs"
        changes += [Put(retire(task, now), reason) for task in running if task is not stays]
    return Plan(tuple(changes))


def end_overlaps(now: int, state: ClusterState, service: Service, slot_index: SlotIndex) -> Plan:
    """Stop the older task of each slot whose tasks would write to a single-writer volume at the same time.

    It does not matter which planner created the overlap. The newer task waits for the older to exit. The
    older task is also stopped if other services share its namespaces, because the newer task may need those
    sharers to become ready.
    """
    changes: list[Change] = []
    for slot_key in sorted(slot_index.changing):
        *older, newest = slot_index.slots[slot_key].live
        is_starting = newest.desired is TaskState.RUNNING and newest.status.state >= TaskState.ASSIGNED
        if is_starting and sharers_of(state, service):
            changes += [Put(retire(old, now), "other services share its namespaces") for old in older]
            continue
        changes += [
            Put(retire(old, now), f"only one task may write to volume {min(names)}")
            for old in older
            if (names := data.contested(state, service, old, newest))
        ]
    return Plan(tuple(changes))


def _own_obstacle(
    tick: int, state: ClusterState, slot_index: SlotIndex, slot: Slot, tied_to: str
) -> str | None:
    """Return why the slot's new task fits no node, "" if it soon will fit, or None if stopping the older
    tasks would not help. `tied_to` is the ID of the node that it belongs on, if any.
    """
    *older, task = slot.live
    # An old task whose successor has a node is about to stop, so its room is worth waiting for.
    pairs = (slot_index.slots[slot_key].live for slot_key in slot_index.changing)
    superseded = {old.id for *olds, new in pairs if new.status.state >= TaskState.ASSIGNED for old in olds}

    def is_transient(other: Task) -> bool:
        # Assignments made since `tick` are left out too, so that planning again decides the same.
        just_assigned = other.status.state == TaskState.ASSIGNED and other.state_since >= tick
        return other.desired > TaskState.RUNNING or other.id in superseded or just_assigned

    own_nodes = [node for old in older if (node := state.nodes.get(old.node_id)) is not None]
    if not capacity.estimate(
        state, task, 1, own_nodes, lambda other: other in older or is_transient(other)
    ).count:
        return None
    nodes = [node for node in own_nodes if node.id == tied_to] or state.nodes
    return capacity.estimate(state, task, 1, nodes, is_transient).reason
