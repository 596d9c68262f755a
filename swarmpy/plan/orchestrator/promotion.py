"""Promotion: when a replacement that was prepared (desired READY) may start (desired RUNNING).

It starts once its delay is over and nothing else of its slot runs: so a restart and a stop-first update
never overlap. What does not belong here: making replacements (restart.py, update.py).
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan.network import draining
from swarmpy.plan.orchestrator.slots import Slot, is_stopped
from swarmpy.plan.types import Plan, earliest
from swarmpy.state.changes import Change, Put
from swarmpy.state.snapshot import ClusterState

STOP_TIMEOUT = 60 * SECOND
"""How long a replacement waits for the old task to stop, beyond its delay (SwarmKit: one minute)."""


def promote_ready_tasks(now: int, state: ClusterState, _service: Service, slot: Slot) -> Plan:
    """One slot: a waiting replacement starts, or tells when to look again."""
    changes: list[Change] = []
    wake_times: list[int] = []
    for task in slot.live:
        if task.desired != TaskState.READY or task.status.state in TERMINAL:
            continue
        start_at, reason = start_time(state, slot, task)
        if now >= start_at:
            started = msgspec.structs.replace(task, desired=TaskState.RUNNING)
            changes.append(Put(started, f"task {task.name} may start: {reason}"))
        else:
            wake_times.append(start_at)
    return Plan(tuple(changes), earliest(wake_times))


def start_time(state: ClusterState, slot: Slot, task: Task) -> tuple[int, str]:
    """The instant at which the task may start if nothing else happens, and the reason in words."""
    stopping = stopping_tasks(state, slot, task)
    if not stopping:
        reason = "its restart delay is over" if task.not_before else "the old task stopped"
        return task.not_before, reason
    start_at = max(task.not_before, task.created_at) + stop_timeout(state, stopping)
    return start_at, "the old task took too long to stop"


def stop_timeout(state: ClusterState, stopping: Iterable[Task]) -> int:
    """Nanoseconds for which a replacement waits for these tasks to stop, at most, beyond its delay.

    What a task may take by its spec comes on top of PATIENCE: a stop grace period beyond Docker's ten
    seconds, and the time for which it runs on to leave traffic. Starting beside it would run two tasks in one
    slot.
    """
    return STOP_TIMEOUT + max(_extra_grace(item) + _drain_time(state, item) for item in stopping)


def _extra_grace(task: Task) -> int:
    return max(0, int(task.view.container.grace_seconds * SECOND) - 10 * SECOND)


def _drain_time(state: ClusterState, task: Task) -> int:
    if not task.networks or task.status.state != TaskState.RUNNING:  # it never was in traffic
        return 0
    service = state.services.get(task.service_id)
    drain = draining.drain_delay(service.view.labels if service else {})
    return int((draining.ACK_TIMEOUT + drain) * SECOND)


def stopping_tasks(state: ClusterState, slot: Slot, task: Task) -> list[Task]:
    """The other tasks of the slot that are to stop and may still run."""
    return [
        other for other in (*slot.tasks, *slot.removing)
        if other.id != task.id and other.desired > TaskState.RUNNING and not is_stopped(state, other)
    ]  # fmt: skip
