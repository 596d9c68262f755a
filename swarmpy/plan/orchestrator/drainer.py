"""Drainer: moves the running tasks of drained nodes, and evicted ones, in their service's update order and
parallelism.

A task is stopped only once its replacement can run: in stop-first order, once that has its image and its
container. `_Waits.gives_up` has the exceptions. A task whose volume is being moved is left to that move.

The limit applies per service, however many nodes are drained, and is shared with a rolling update. Deadlines
are checked once a second, which makes the wake-up time independent of what later steps of the same plan do to
the new tasks.
"""

from functools import cached_property

from msgspec.structs import replace

from swarmpy.model.labels.volumes import AUTO
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan.lookup.namespaces import tasks_beside
from swarmpy.plan.orchestrator import moves
from swarmpy.plan.orchestrator.promotion import stopping_tasks
from swarmpy.plan.orchestrator.restart import replacement_reason
from swarmpy.plan.orchestrator.restart_policy import exited_on_its_own
from swarmpy.plan.orchestrator.slot_index import SlotIndex
from swarmpy.plan.orchestrator.slots import Slot, SlotKey, is_dirty, new_task, retire
from swarmpy.plan.orchestrator.standby import standby_until
from swarmpy.plan.orchestrator.update_index import PLACEMENT_TIMEOUT
from swarmpy.plan.types import EMPTY_PLAN, Plan, earliest
from swarmpy.plan.volumes import replicas
from swarmpy.plan.volumes.affinity import affinity_of, exclusive_volumes
from swarmpy.plan.volumes.mounts import mounts_volume, moving_volume
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

RETRY_INTERVAL = 30 * SECOND
"""How long (ns) a task stays before its move begins again, once its attempts have ended."""


def finish_moves(now: int, state: ClusterState, service: Service, slot_index: SlotIndex) -> Plan:
    """End the moves whose replacement can take over, is waited for no longer, or is no longer needed."""
    if not slot_index.changing:
        return EMPTY_PLAN
    waits = _Waits(now, state, service, slot_index)
    changes: list[Change] = []
    standby_ends: list[int] = []
    for slot_key in sorted(slot_index.changing):
        *older, newest = slot_index.slots[slot_key].live
        displaced = [task for task in older if moves.is_displaced(state, task)]
        if not displaced and not (older and moves.is_move(newest)):
            continue
        is_preparing = newest.id in waits.preparing
        if newest.status.state == TaskState.RUNNING:
            for task in older:
                if (until := _standby_until(service, task, newest)) > now:
                    standby_ends.append(until)
                else:
                    changes.append(Put(retire(task, now), f"moved: replaced by task {newest.name}"))
        elif not displaced:
            is_wanted = moves.is_rebalancing(service, newest) or _is_update(state, service, older[-1], newest)
            if is_preparing or not is_wanted:
                changes.append(Put(retire(newest, now), f"task {older[-1].name} no longer has to move"))
        elif (is_preparing and newest.status.state == TaskState.READY) or waits.gives_up(newest):
            reason = f"stopped waiting for replacement {newest.name}, which is {newest.status.state.api_name}"
            if is_preparing:  # its wait for the old task to stop begins now
                changes.append(Put(replace(newest, not_before=max(newest.not_before, now)), reason))
            changes += [Put(retire(task, now), reason) for task in displaced]
    return Plan(tuple(changes), earliest(standby_ends))


def _standby_until(service: Service, old: Task, replacement: Task) -> int:
    return 0 if moves.is_bounded(service) else standby_until(service, service.view.update, old, replacement)


def start_moves(now: int, state: ClusterState, service: Service, slot_index: SlotIndex, limit: int) -> Plan:
    """Start as many moves as the parallelism allows, but at most `limit`."""
    if not slot_index.broken and not slot_index.changing:
        return EMPTY_PLAN
    slots = (slot_index.slots[slot_key] for slot_key in sorted(slot_index.broken))
    leaving = [slot for slot in slots if any(moves.is_displaced(state, task) for task in slot.live)]
    waits = _Waits(now, state, service, slot_index)
    if not leaving and all(waits.timed_out(slot.live[-1]) for slot in waits.moving):
        return EMPTY_PLAN
    queued = [
        slot for slot in leaving if len(slot.live) == 1 and _may_begin(waits.tick, state, service, slot)
    ]
    config = service.view.update
    paced = moves.move_timeout(service.view.labels) > 0
    if queued and paced and config.parallelism:
        limit = min(limit, max(0, config.parallelism - sum(map(waits.is_busy, slot_index.slots.values()))))
    changes = [change for slot in queued[:limit] for change in _move(now, state, service, slot)]
    return Plan(tuple(changes), waits.tick + SECOND)


def busy_moves(now: int, state: ClusterState, service: Service, slot_index: SlotIndex) -> set[SlotKey]:
    """Return the slots whose move counts against the parallelism."""
    waits = _Waits(now, state, service, slot_index)
    return {slot.slot_key for slot in waits.moving if waits.is_busy(slot)}


def _is_update(state: ClusterState, service: Service, old: Task, new: Task) -> bool:
    """Return whether the rolling update would replace `old` with a task like `new` anyway."""
    return old.spec_version != new.spec_version and is_dirty(service, old, state.nodes.get(old.node_id))


def is_held_by_volume(state: ClusterState, service: Service, task: Task) -> bool:
    """Return whether a displaced task keeps running until a node can take its volume.

    It does so to keep its routes served, or because the volume's switchover will stop it.
    """
    if replicas.served_beside(state, task):
        return True
    if moving_volume(state, task) or affinity_of(state, service) != AUTO:
        return False
    return bool(exclusive_volumes(state, service, task)) and moves.would_leave_routes_unserved(state, service)


def has_run_out_of_attempts(slot: Slot) -> bool:
    """Return whether the attempts of the slot's move have ended: by the restart policy, or because the
    replacement died while the old task was on standby.
    """
    last = slot.newest
    return last.desired > TaskState.RUNNING and moves.is_move(last) and exited_on_its_own(last)


def _outlasts(service: Service, replacement: Task) -> bool:
    """Return whether the old task keeps running although `replacement` has failed or timed out.

    In a service without routes, the old task is stopped once the replacement has got a container, because the
    replacement may be unable to run beside it. An unhealthy task keeps running for as long as its replacement
    is no better.
    """
    if replacement.health is not None and replacement.health.restarts:
        return True
    state = replacement.status.state
    is_prepared = state >= TaskState.READY and state is not TaskState.REJECTED
    return not moves.is_bounded(service) and (bool(service.view.routes) or not is_prepared)


def _may_begin(tick: int, state: ClusterState, service: Service, slot: Slot) -> bool:
    [old] = slot.live
    is_moving = any(_has_volume_move(state, task) for task in (old, *tasks_beside(state, old)))
    if is_moving or is_held_by_volume(state, service, old):
        return False
    must_rest = has_run_out_of_attempts(slot) and _outlasts(service, slot.newest)
    return not must_rest or tick > slot.newest.state_since + RETRY_INTERVAL


def _has_volume_move(state: ClusterState, task: Task) -> bool:
    """Return whether a volume of the task has a move.

    A user's move that has failed counts for as long as it is on record, because the drain's own move begins
    only after that.
    """
    volumes = (volume for volume in state.moving_volumes() if volume.node_id == task.node_id)
    return any(mounts_volume(state, task, volume) for volume in volumes)


def _move(now: int, state: ClusterState, service: Service, slot: Slot) -> list[Change]:
    [old] = slot.live
    is_futile = has_run_out_of_attempts(slot) and not _outlasts(service, slot.newest)
    waits = moves.move_timeout(service.view.labels) > 0 and not is_futile
    overlap = waits and service.update_order == "start-first"
    desired = TaskState.RUNNING if overlap else TaskState.READY
    task = new_task(now, state, service, slot, origin="move", replaces=old.id, desired=desired)
    reason = replacement_reason(state, old) or "its node is about to reboot"
    created = Put(moves.as_replacement(service, task, old, now), f"replaces task {old.name}: {reason}")
    if waits:
        return [created]
    return [Put(retire(old, now), f"task {old.name} shut down: {reason}"), created]


class _Waits:
    """What the moves of one service are still waiting for, as of the last whole second."""

    def __init__(self, now: int, state: ClusterState, service: Service, slot_index: SlotIndex) -> None:
        self._state = state
        self._service = service
        self.tick = now - now % SECOND
        changing = (slot_index.slots[slot_key] for slot_key in slot_index.changing)
        self.moving = [slot for slot in changing if moves.is_unfinished_move(slot.live[-1])]
        self.preparing = {
            slot.live[-1].id for slot in self.moving if moves.prepares_first(service, slot.live)
        }
        self._placement_timeout = PLACEMENT_TIMEOUT
        if any(self._is_stranded(slot) for slot in self.moving):
            self._placement_timeout = SECOND  # the cluster has been found to be full: do not wait each time

    def timed_out(self, task: Task) -> bool:
        """Return whether the move timeout has passed for a task that is not running yet."""
        return self.tick > moves.deadline(self._service, task)

    def gives_up(self, task: Task) -> bool:
        """Return whether the displaced task is stopped although its replacement `task` cannot take over."""
        if self.has_nowhere_to_go(task):
            return not self._is_needed_by_routes
        return self.timed_out(task) and not _outlasts(self._service, task)

    @cached_property
    def _is_needed_by_routes(self) -> bool:
        return moves.would_leave_routes_unserved(self._state, self._service)

    def has_nowhere_to_go(self, task: Task) -> bool:
        """Return whether the task is due to start and has been without a node for too long. A short wait is
        normal, for example while nodes reconnect to a new leader.
        """
        is_due = task.desired == TaskState.RUNNING or task.only_pulls or task.id in self.preparing
        unplaced = task.status.state < TaskState.ASSIGNED and is_due
        return unplaced and self.tick > max(task.created_at, task.updated_at) + self._placement_timeout

    def is_busy(self, slot: Slot) -> bool:
        """Return whether the slot counts against the parallelism: its newest task is expected to run soon. A
        crash loop does not count, because it may never end.
        """
        live = slot.live
        if not live or (task := live[-1]).status.state == TaskState.RUNNING or self.timed_out(task):
            return False
        if not moves.is_move(task):
            crashed = any(other.id == task.replaces and exited_on_its_own(other) for other in slot.tasks)
            if crashed or (not task.replaces and task.status.state < TaskState.ASSIGNED):
                return False
            if len(live) > 1 and self.has_nowhere_to_go(task):  # a blocked update, whose old task serves
                return False
        return not self._is_stranded(slot)

    def _is_stranded(self, slot: Slot) -> bool:
        """Return whether the slot's only task has nowhere to go, although its predecessor has stopped."""
        *older, task = slot.live
        return not older and self.has_nowhere_to_go(task) and not stopping_tasks(self._state, slot, task)
