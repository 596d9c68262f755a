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
from swarmpy.plan.orchestrator.slots import Slot, stopped
from swarmpy.plan.types import Plan, earliest
from swarmpy.state.changes import Change, Put
from swarmpy.state.snapshot import Snapshot

PATIENCE = 60 * SECOND
"""How long a replacement waits for the old task to stop, beyond its delay (SwarmKit: one minute)."""


def of_slot(now: int, world: Snapshot, _service: Service, slot: Slot) -> Plan:
    """One slot: a waiting replacement starts, or tells when to look again."""
    changes: list[Change] = []
    wakes: list[int] = []
    for task in slot.live:
        if task.desired != TaskState.READY or task.status.state in TERMINAL:
            continue
        until, why = waiting(world, slot, task)
        if now >= until:
            started = msgspec.structs.replace(task, desired=TaskState.RUNNING)
            changes.append(Put(started, f"task {task.name} may start: {why}"))
        else:
            wakes.append(until)
    return Plan(tuple(changes), earliest(wakes))


def waiting(world: Snapshot, slot: Slot, task: Task) -> tuple[int, str]:
    """The instant at which the task may start if nothing else happens, and the reason in words."""
    ending = still_stopping(world, slot, task)
    if not ending:
        why = "its restart delay is over" if task.not_before else "the old task stopped"
        return task.not_before, why
    until = max(task.not_before, task.created_at) + patience(world, ending)
    return until, "the old task took too long to stop"


def patience(world: Snapshot, ending: Iterable[Task]) -> int:
    """Nanoseconds for which a replacement waits for these tasks to stop, at most, beyond its delay.

    What a task may take by its spec comes on top of PATIENCE: a stop grace period beyond Docker's ten
    seconds, and the time for which it runs on to leave traffic. Starting beside it would run two tasks in one
    slot.
    """
    return PATIENCE + max(_grace(one) + _leaving(world, one) for one in ending)


def _grace(task: Task) -> int:
    return max(0, int(task.view.container.grace_seconds * SECOND) - 10 * SECOND)


def _leaving(world: Snapshot, task: Task) -> int:
    if not task.networks or task.status.state != TaskState.RUNNING:  # it never was in traffic
        return 0
    service = world.services.get(task.service_id)
    drain = draining.drain_of(service.view.labels if service else {})
    return int((draining.PATIENCE + drain) * SECOND)


def still_stopping(world: Snapshot, slot: Slot, task: Task) -> list[Task]:
    """The other tasks of the slot that are to stop and may still run."""
    return [
        other for other in (*slot.tasks, *slot.leaving)
        if other.id != task.id and other.desired > TaskState.RUNNING and not stopped(world, other)
    ]  # fmt: skip
