"""Scaling of replicated services: adding and removing slots, including those of removed services."""

from collections import Counter
from collections.abc import Collection, Set
from itertools import islice

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.plan.orchestrator.slot_index import SlotIndex, SlotLocations
from swarmpy.plan.orchestrator.slots import Slot, SlotKey, is_stopped, new_task, new_tasks, retire
from swarmpy.plan.types import EMPTY_PLAN, Plan
from swarmpy.plan.volumes import data
from swarmpy.plan.volumes.affinity import protects_data
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

MAX_SLOTS_PER_PLAN = 1000
"""Maximum slots added to or removed from a service per plan; the next plan continues immediately. A batch
holds no more, and computing tens of thousands would block the leader for too long.
"""


def remove_tasks(now: int, slot: Slot) -> Plan:
    """Mark the tasks in one slot of a removed service for removal."""
    return Plan(
        tuple(
            Put(retire(task, now, TaskState.REMOVE), f"service {task.service_name} was removed")
            for task in slot.tasks
            if task.one_off is None
        )
    )


def scale(
    now: int,
    state: ClusterState,
    service: Service,
    slot_index: SlotIndex,
    target: int,
    limit: int,
    *,
    max_slot: int = 0,
) -> Plan:
    """Scale toward `target`, changing at most `limit` slots. Slots are added from the lowest free number and
    removed in Swarm's order. Vacant slots keep their history up to number max(`target`, `max_slot`).
    """
    excess = len(slot_index.filled) - target
    changes: list[Change] = []
    if excess > 0:
        reason = f"service {service.name} was scaled down to {target}"
        count = min(excess, limit)
        by_number = _requires_its_data(state, service)  # or a slot that waits for its data would go first
        choose = _idle_slots_first if service.view.routes else slots_to_remove
        surplus = sorted(slot_index.filled)[-count:] if by_number else choose(slot_index, count)
        for slot_key in surplus:
            changes += _remove_slot(now, slot_index.slots[slot_key], reason)
    else:
        slot_index.drop_locations()
    if excess < 0:
        reason = f"service {service.name} needs {target} replicas"
        changes += _add_slots(now, state, service, slot_index, min(-excess, limit), reason)
    for slot_key in sorted(slot_index.vacant):
        if isinstance(slot_key, int) and slot_key > max(target, max_slot):
            reason = f"slot {slot_key} of service {service.name} is no longer used"
            changes += _remove_slot(now, slot_index.slots[slot_key], reason)
    if not changes:
        return EMPTY_PLAN
    return Plan(tuple(changes), now if abs(excess) > limit else None)


def _requires_its_data(state: ClusterState, service: Service) -> bool:
    """Return whether the service, which is not a job, has node-local data that its affinity protects."""
    if service.view.is_job or not protects_data(state, service):
        return False
    task = new_task(state.at, state, service, 1, origin="replicas")
    return any(
        item.is_local_volume or (item.kind == "bind" and item.holds_data)
        for item in data.classify(state, task)
    )


def _add_slots(
    now: int, state: ClusterState, service: Service, slot_index: SlotIndex, count: int, reason: str
) -> list[Change]:
    numbers = list(islice(slot_index.free_slots(), count))
    unused = [number for number in numbers if number not in slot_index.slots]
    created = dict(zip(unused, new_tasks(now, state, service, unused, origin="replicas"), strict=True))
    return [
        Put(
            created.get(number) or _refill_slot(now, state, service, slot_index.slots[number]),
            f"{reason}: slot {number} was free",
        )
        for number in numbers
    ]


def _refill_slot(now: int, state: ClusterState, service: Service, slot: Slot) -> Task:
    """Create a task for a previously used slot. It waits for any predecessor that is still stopping,
    including one removed by an earlier scale-down.
    """
    old = slot if slot.tasks else None
    waits_for = next((task.id for task in reversed(slot.removing) if not is_stopped(state, task)), "")
    if old is not None and any(not is_stopped(state, task) for task in old.tasks):
        waits_for = old.newest.id
    return new_task(
        now,
        state,
        service,
        old or slot.slot_key,
        origin="replicas",
        replaces=waits_for,
        desired=TaskState.READY if waits_for else TaskState.RUNNING,
    )


def _remove_slot(now: int, slot: Slot, reason: str) -> list[Change]:
    return [Put(retire(task, now, TaskState.REMOVE), reason) for task in slot.tasks]


def _idle_slots_first(slot_index: SlotIndex, count: int) -> list[SlotKey]:
    """Like `slots_to_remove`, but keep what serves longest: slots that are being updated, whose old task may
    be the last good one, and then others with a running task.
    """
    idle = slot_index.locations().not_running
    ranked = slots_to_remove(slot_index, len(slot_index.filled))
    ranked.sort(key=lambda slot_key: (slot_key in idle, slot_key not in slot_index.changing))
    return ranked[-count:]


def slots_to_remove(slot_index: SlotIndex, count: int) -> list[SlotKey]:
    """Choose `count` slots to remove: unassigned or transitioning slots first, then those on the nodes with
    the most replicas, then those not running, then the highest numbers. The result lists them in reverse.
    """
    locations = slot_index.locations()
    unplaced = slot_index.filled.difference(*locations.by_node.values())
    ranked: list[SlotKey] = list(reversed(_sort_by_health(unplaced, locations.not_running)))[
        :count
    ]  # in removal order
    if len(ranked) < count:
        levels = _slots_by_copy_count(locations, count - len(ranked))
        for copies in sorted(levels, reverse=True):
            ranked += reversed(_sort_by_health(levels[copies], locations.not_running))
    return ranked[:count][::-1]


def _slots_by_copy_count(locations: SlotLocations, count: int) -> dict[int, list[SlotKey]]:
    """Return at least `count` slots (or all) from the nodes with the most replicas, keyed by the number of
    healthier replicas on the same node.
    """
    sizes = Counter(map(len, locations.by_node.values()))
    threshold = max(sizes, default=0)
    node_count = 0
    slot_count = 0
    while threshold > 0 and slot_count < count:
        node_count += sizes[threshold]  # nodes with at least `threshold` replicas
        slot_count += node_count
        threshold -= 1
    levels: dict[int, list[SlotKey]] = {}
    for slot_keys in locations.by_node.values():
        if len(slot_keys) > threshold:
            ordered = _sort_by_health(slot_keys, locations.not_running)
            for copies in range(threshold, len(slot_keys)):
                levels.setdefault(copies, []).append(ordered[copies])
    return levels


def _sort_by_health(slot_keys: Collection[SlotKey], idle: Set[SlotKey]) -> list[SlotKey]:
    """Sort running slots first, then by number."""
    if idle.isdisjoint(slot_keys):
        return sorted(slot_keys)
    return sorted(slot_keys, key=lambda slot_key: (slot_key in idle, slot_key))
