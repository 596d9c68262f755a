"""Crash loop detection: the failures from which a service has not yet recovered, and their cause.

Everything derives from the retained task history. The reaper trims it, so a count may be a lower bound.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass

from swarmpy.model.lifecycle import UNHEALTHY, TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.model.status_text import CLEAN_EXIT, failed_health_check
from swarmpy.plan.orchestrator import completion
from swarmpy.plan.orchestrator.moves import is_displaced, is_unfinished_move, is_withdrawn
from swarmpy.plan.orchestrator.restart_policy import exited_on_its_own
from swarmpy.plan.orchestrator.slots import Slot, is_dirty
from swarmpy.state.cluster_state import ClusterState

MIN_STABLE, MAX_STABLE = 10 * SECOND, 300 * SECOND
"""A slot has recovered once its task has run twice as long as the failed ones did, within these bounds."""
_EXIT_ERROR = re.compile(r"task: non-zero exit \((-?\d+)\)(.*)", re.DOTALL)
INHERITED_CHECK = (
    "it has its own command, but inherits the image's HEALTHCHECK: if that is for another program, add "
    "`healthcheck: {disable: true}` to the service, or use --no-healthcheck"
)


@dataclass(frozen=True, slots=True)
class Failing:
    """The failures of the slots that have not recovered."""

    summary: str
    """For example "failed 3 times, last exit code 1"."""
    cause: str
    count: int
    exact: bool
    """False if earlier failures may have been trimmed from the task history."""
    looping: bool
    """Whether one slot has failed more than once in a row, and is still being restarted."""
    log_task: str
    """ID of the task that failed last, or "" if it had no container."""


def is_failure(task: Task) -> bool:
    """Return whether the task failed. Exit code 0 counts if it causes a restart: the service never stays
    up.
    """
    if completion.has_completed(task):
        return False
    restarts = not task.job and task.view.restart_policy.condition in ("", "any")
    return exited_on_its_own(task) and (bool(task.status.err) or restarts)


def is_current_failure(service: Service, task: Task) -> bool:
    """Return whether the task failed with the current spec version, and not before the last update or
    rollback began. An equal spec is not enough: it may be that of an update that was rolled back.
    """
    since = service.update.started_at if service.update else 0
    return is_failure(task) and task.spec_version == service.spec_version and task.state_since >= since


def update_failures(state: ClusterState, service: Service) -> list[Task]:
    """Return the failed tasks of the service's last update. After a rollback, they have another spec than the
    service, as do those of all earlier updates.
    """
    update = service.update
    tasks = state.tasks_of(service.id)
    if update is None or update.state not in ("rollback_started", "rollback_completed"):
        return [task for task in tasks if is_current_failure(service, task)]
    others = [task for task in tasks if task.spec_version != service.spec_version]
    version = max(others, key=lambda task: task.created_at).spec_version if others else 0
    if service.canary is not None and service.canary.state == "aborted":
        version = service.canary.spec_version
    return [task for task in others if task.spec_version == version and is_failure(task)]


def open_failures(now: int, state: ClusterState, service: Service, slots: Iterable[Slot]) -> list[Task]:
    """Return the current spec's failed tasks, except in the slots that have recovered since."""
    failed: list[Task] = []
    for slot in slots:
        own = [task for task in slot.tasks if is_current_failure(service, task)]
        if own and (service.view.is_job or find_failing(now, state, service, [slot])):
            failed += own
    return failed


def log_task(task: Task | None) -> str:
    """Return the task's ID if it may have logs, or else ""."""
    return task.id if task is not None and task.status.container_id else ""


def find_failing(now: int, state: ClusterState, service: Service, slots: Iterable[Slot]) -> Failing | None:
    """Summarize the failures of the current spec in `slots`. Returns None if all slots have recovered."""
    failed: list[Task] = []
    exact = True
    looping = False
    for slot in slots:
        history = _current_history(state, service, slot)
        if not history:
            continue
        streak = _failure_streak(history)
        newest = history[-1]
        trimmed = any(task.replaces and task.replaces not in state.tasks for task in streak)
        if not streak:  # only a restart has a delay, so it shows even if no history is kept
            trimmed = bool(newest.not_before) and not newest.job and newest.replaces not in state.tasks
        if (streak or trimmed) and not _has_recovered(now, newest, streak):
            failed += streak
            exact = exact and not trimmed
            looping = looping or (len(streak) > 1 and bool(slot.live))
    if not failed:
        cause = "the task history is too short to show why"
        return None if exact else Failing(f"restarted recently; {cause}", cause, 0, False, False, "")
    last = max(failed, key=lambda task: task.state_since)
    times = f"{'' if exact else 'at least '}{len(failed)} {'time' if len(failed) == 1 else 'times'}"
    cause = describe_cause(last)
    return Failing(f"failed {times}, last {cause}", cause, len(failed), exact, looping, log_task(last))


def describe_cause(task: Task) -> str:
    """Describe why a task ended, as "exit code N[: reason]" or "error: reason"."""
    if match := _EXIT_ERROR.fullmatch(task.status.err):
        return f"exit code {match[1]}{match[2]}"
    return f"error: {task.status.err}" if task.status.err else CLEAN_EXIT


def failure_message(task: Task) -> str:
    """Return a failed task's error without its health check's output, which may contain anything."""
    return without_check_output(task.status.err) or "the container exited with 0"


def without_check_output(text: str) -> str:
    """Cut off a message where it begins to quote a health check."""
    error, found, _ = text.partition(UNHEALTHY)
    return error + found


def inherited_check_notes(_now: int, state: ClusterState, service: Service) -> list[str]:
    """Return the advice for a service whose own command fails the health check of its image, if it is one.

    That is usually a worker from a web server's image. A service with a route or a port is no worker.
    """
    if service.view.routes or service.view.ports:
        return []
    starting = (task for task in state.tasks_of(service.id) if task.status.state == TaskState.STARTING)
    for task in (*update_failures(state, service), *starting):
        container = task.view.container
        has_own_check = container.healthcheck and container.healthcheck.test
        if (
            failed_health_check(task.status.err)
            and (container.command or container.args)
            and not has_own_check
        ):
            return [INHERITED_CHECK]
    return []


def _current_history(state: ClusterState, service: Service, slot: Slot) -> list[Task]:
    """Return the slot's tasks with the current spec, without the failures of earlier updates.

    A task of an older version can outlive an update that only changes the placement. Its failure counts, and
    shows in a restart with the current version.
    """
    version = service.spec_version
    restarted = {task.replaces for task in slot.tasks if task.not_before and task.spec_version == version}
    # The attempts of a move are over if the task that they were to replace runs and no longer has to move.
    stays = [task.status.state for task in slot.live if not is_displaced(state, task)] == [TaskState.RUNNING]
    is_abandoned = stays and len(slot.live) == 1 and is_unfinished_move(slot.newest)
    return [
        task
        for task in slot.tasks
        if not is_dirty(service, task, state.nodes.get(task.node_id))
        and not is_withdrawn(task)
        and not (is_abandoned and is_unfinished_move(task))
        and (
            not is_failure(task)
            or is_current_failure(service, task)
            or (task.spec_version != version and task.id in restarted)
        )
    ]


def _failure_streak(history: list[Task]) -> list[Task]:
    """Return a slot's failed tasks since it was last stable, newest first."""
    streak: list[Task] = []
    replaced_at = 0
    for task in reversed(history):
        ran_for = task.ran_for
        if task.status.state == TaskState.RUNNING and task.desired > TaskState.RUNNING:
            ran_for = replaced_at - task.state_since  # a lost node reports no end
        if is_failure(task):
            streak.append(task)
        elif task.status.state == TaskState.COMPLETE or ran_for >= _stable_after(streak):
            break
        if ran_for >= MAX_STABLE:
            break
        replaced_at = task.created_at
    return streak


def _stable_after(streak: list[Task]) -> int:
    """Return how long (ns) a task must run to end the streak. A crash after a stable run sets no pattern."""
    longest = max((task.ran_for for task in streak if task.ran_for < MAX_STABLE), default=0)
    return min(max(2 * longest, MIN_STABLE), MAX_STABLE)


def _has_recovered(now: int, newest: Task, streak: list[Task]) -> bool:
    return newest.status.state == TaskState.RUNNING and now - newest.state_since >= _stable_after(streak)
