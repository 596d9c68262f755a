"""More time for a new image that may be migrating its data (`AssignedTask.may_migrate`).

Many applications migrate before they listen, and do not recover from being stopped halfway: Nextcloud stays
in maintenance mode, and Ghost keeps its lock. So a task that has missed a start timeout gets more time for as
long as it uses CPU or disk, up to `MAX_START_SECONDS`. After that, the missed timeout applies.

A migration that runs in a database leaves the task itself idle. So the work of the services that it depends
on counts as its own. They may run on other nodes, so the leader reads it: `manager.migration_watcher`.
"""

from dataclasses import dataclass, replace
from typing import NamedTuple

from swarmpy.model import status_text
from swarmpy.model.labels import dependencies
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.limits import MAX_START_SECONDS
from swarmpy.model.messages import AssignedTask
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.activity import Activity
from swarmpy.plan.agent.tasks import answers, listeners, readiness
from swarmpy.plan.agent.tasks.model import Container, LocalTask, Wait

IDLE_LIMIT = 120.0
"""Seconds without work after which a task is taken to hang."""
RECHECK = 10.0
"""The timeout in seconds of each extended wait. The task is then judged again."""
MIN_CPU_SECONDS = 0.5
"""Less CPU time than this does not count as work: a hung server still runs its timers and answers probes."""


class Reading(NamedTuple):
    """A task's totals, or None if they could not be read. `at` is the event loop's time."""

    at: float
    totals: Activity | None


@dataclass(frozen=True, slots=True)
class IdleTime:
    """A task's readings since it last worked, oldest first."""

    readings: tuple[Reading, ...] = ()

    @property
    def seconds(self) -> float:
        """For how long the task had not worked at the latest reading."""
        return self.readings[-1].at - self.readings[0].at if self.readings else 0.0

    def after(self, at: float, totals: Activity | None) -> IdleTime:
        """Return the idle time after one more reading."""
        idle = (one for one in self.readings if not _has_worked(one.totals, totals))
        return IdleTime((*idle, Reading(at, totals)))


def _has_worked(before: Activity | None, after: Activity | None) -> bool:
    """Return whether a task has worked between two readings.

    A task that cannot be read is assumed to work.
    """
    if before is None or after is None:
        return True
    # The totals fall if a process ends that nothing has waited for.
    used = abs(after.cpu_seconds - before.cpu_seconds)
    return used >= MIN_CPU_SECONDS or after.disk_bytes != before.disk_bytes


@dataclass(frozen=True, slots=True)
class Extension:
    """The waits that go on past their limit, and the note for the task's status."""

    waits: tuple[Wait, ...]
    note: str


def is_candidate(local: LocalTask) -> bool:
    """Return whether the task's work must be watched, because it may get more time."""
    return local.assigned.may_migrate and local.status.state < TaskState.RUNNING and not local.stop_reason


def extension(now: int, local: LocalTask, container: Container) -> Extension | None:
    """Return the extra time for a task that has missed a start timeout, or None if the usual rules apply."""
    if not is_candidate(local) or not container.pid or container.link_error:
        return None
    if _is_idle(local.assigned, container) or now >= container.started_at + MAX_START_SECONDS * SECOND:
        return None
    if container.health == "unhealthy":
        if local.assigned.keeps_unhealthy or now < container.started_at + container.health_grace:
            return None
        return Extension((), status_text.slow_start_note("its health check fails"))
    if container.health == "healthy":
        return None
    return _overdue_wait(local.assigned, container)


def _is_idle(assigned: AssignedTask, container: Container) -> bool:
    if dependencies.required(assigned.service_labels) and container.dependencies_idle_for < IDLE_LIMIT:
        return False
    return container.idle_for >= IDLE_LIMIT


def _overdue_wait(assigned: AssignedTask, one: Container) -> Extension | None:
    waits: tuple[Wait, ...]
    if closed := readiness.overdue_route_ports(assigned, one):
        waits = (readiness.AwaitPorts(assigned.id, one.id, one.pid, closed, RECHECK, routed=True),)
        return Extension(waits, status_text.slow_start_note(readiness.describe_wait(assigned, one)))
    if listeners.judge(assigned, one, one.listeners).is_overdue:
        waits = (listeners.AwaitListeners(assigned.id, one.id, one.pid, 1, RECHECK),)
        return Extension(waits, status_text.slow_start_note("it does not listen yet"))
    verdict = answers.judge(assigned, one)
    if verdict.overdue is not None:
        waits = (replace(verdict.overdue, timeout=RECHECK),)
        return Extension(waits, status_text.slow_start_note(verdict.note))
    return None
