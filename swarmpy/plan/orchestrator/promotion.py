"""Promotion of replacement tasks from desired state READY to RUNNING.

A replacement starts once its delay has elapsed and the slot's other tasks have stopped, so that old and new
tasks do not overlap in a restart or a stop-first update.
"""

from collections.abc import Iterable

import msgspec

from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import ADOPTED_LABEL, Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan.nodes import sickness
from swarmpy.plan.orchestrator import moves
from swarmpy.plan.orchestrator.drain_delay import ACK_TIMEOUT, drain_delay
from swarmpy.plan.orchestrator.slots import Slot, is_stopped
from swarmpy.plan.types import Plan, earliest
from swarmpy.plan.volumes import data, writers
from swarmpy.plan.volumes.affinity import exclusive_volumes
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

STOP_TIMEOUT = 60 * SECOND
"""How long a replacement waits for the old task to stop, in addition to its delay (as in SwarmKit)."""


def promote_ready_tasks(now: int, state: ClusterState, service: Service, slot: Slot) -> Plan:
    """Start the slot's waiting replacements that are due, and set a wake-up time for the others."""
    changes: list[Change] = []
    wake_times: list[int] = []
    for task in slot.live:
        if task.desired != TaskState.READY or task.status.state in TERMINAL or task.only_pulls:
            continue
        if task is slot.live[-1] and moves.prepares_first(service, slot.live):
            continue  # the drainer has yet to stop its predecessor
        if any(ADOPTED_LABEL in old.labels for old in stopping_tasks(state, slot, task)):
            continue  # after a restore, the wait is `handover`'s and has no timeout
        start_at, reason = start_time(state, slot, task)
        if start_at is None:
            continue
        if now >= start_at:
            started = msgspec.structs.replace(task, desired=TaskState.RUNNING)
            changes.append(Put(started, f"task {task.name} may start: {reason}"))
        else:
            wake_times.append(start_at)
    return Plan(tuple(changes), earliest(wake_times))


def start_time(state: ClusterState, slot: Slot, task: Task) -> tuple[int | None, str]:
    """Return the time at which the task may start if nothing else changes, or None, and the reason."""
    service = state.services.get(task.service_id)
    stopping = stopping_tasks(state, slot, task)
    is_guarded = stopping and (exclusive_volumes(state, service, task) or data.guarded(state, service, task))
    if is_guarded or any(writers.remote_writers(state, service, task)):
        return None, "only one task may write to its volume"
    if not stopping:
        reason = "the restart delay elapsed" if task.not_before else "the old task stopped"
        return task.not_before, reason
    start_at = max(task.not_before, task.created_at) + stop_timeout(state, stopping)
    if all(_is_stuck_without_data(state, old) for old in stopping):
        overdue_at = max(sickness.deadline(state.nodes[old.node_id]) for old in stopping)
        start_at = min(start_at, max(task.not_before, overdue_at))
    return start_at, "timed out waiting for the old task to stop"


def _is_stuck_without_data(state: ClusterState, task: Task) -> bool:
    """Return whether a sick node may never stop the task, which writes to nothing that its successor uses."""
    writes = any(item.is_reused for item in data.classify(state, task))
    return bool(task.slot) and not (writes or task.job) and sickness.is_sick(state.nodes.get(task.node_id))


def stop_timeout(state: ClusterState, stopping: Iterable[Task]) -> int:
    """Return the maximum time (ns) that a replacement waits for `stopping`, in addition to its delay.

    STOP_TIMEOUT is extended by any stop grace period beyond Docker's default of 10 s and by the drain time.
    Starting earlier would run two tasks in one slot.
    """
    return STOP_TIMEOUT + max(_extra_grace(item) + _drain_time(state, item) for item in stopping)


def _extra_grace(task: Task) -> int:
    return max(0, task.view.container.stop_time - 10 * SECOND)


def _drain_time(state: ClusterState, task: Task) -> int:
    if not task.networks or task.status.state != TaskState.RUNNING:  # not receiving traffic
        return 0
    service = state.services.get(task.service_id)
    drain = drain_delay(service.view.labels if service else {})
    return int((ACK_TIMEOUT + drain) * SECOND)


def stopping_tasks(state: ClusterState, slot: Slot, task: Task) -> list[Task]:
    """Return the slot's other tasks that are being shut down and may still be running."""
    return [
        other
        for other in (*slot.tasks, *slot.removing)
        if other.id != task.id and other.desired > TaskState.RUNNING and not is_stopped(state, other)
    ]
