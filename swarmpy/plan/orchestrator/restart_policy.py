"""Restart policy: whether a terminated task may be replaced, and which tasks occupy a slot.

Decisions derive from the slot's retained history (the reaper keeps MaxAttempts + 1 tasks), so they are the
same after a leader change.
"""

from itertools import pairwise

from swarmpy.model.lifecycle import SELF_TERMINATED, TaskState
from swarmpy.model.objects import RUN_ENDED, Task
from swarmpy.model.specs import SECOND
from swarmpy.model.status_text import MESSAGE_LEFT_NAMESPACES, guard_kill
from swarmpy.plan.orchestrator import completion
from swarmpy.plan.orchestrator.enforcer import is_evicted
from swarmpy.plan.orchestrator.moves import is_withdrawn
from swarmpy.plan.orchestrator.slots import Slot

MAX_COUNTED_ATTEMPTS = 1000
"""A larger MaxAttempts is treated as unlimited, because each counted attempt retains a task."""
SCHEDULED_ATTEMPTS = 3
"""MaxAttempts of a scheduled job that sets none. A run that retried forever would block all later ones."""
MEMORY_BACKOFF = (0, 0, 15 * SECOND, 30 * SECOND, 60 * SECOND, 120 * SECOND)
"""The minimum restart delay, by the number of consecutive kills by the memory guard."""
MEMORY_BACKOFF_RESET = 600 * SECOND
"""When a task has run for this long, the count of kills by the memory guard starts again."""


def max_attempts(task: Task) -> int:
    """Return the restart attempts that the task's policy allows; 0 means unlimited."""
    limit = task.view.restart_policy.max_attempts or (SCHEDULED_ATTEMPTS if task.run_state else 0)
    return limit if 0 < limit <= MAX_COUNTED_ATTEMPTS else 0


def may_restart(slot: Slot, task: Task) -> bool:
    """Return whether the task's own restart policy allows a replacement.

    `any` always restarts, `on-failure` unless the task completed, `none` never. A completed job task is never
    restarted. MaxAttempts counts replacements within the slot's run of one spec version; with a Window, only
    those created within that time before the task ended. It limits crash loops, so tasks lost to a node
    failure or drain do not count.
    """
    policy = task.view.restart_policy
    if follows_owner(task):
        return True
    if policy.condition == "none" or completion.has_completed(task):
        return False
    if (task.job or policy.condition == "on-failure") and task.status.state == TaskState.COMPLETE:
        return False
    limit = max_attempts(task)
    if not limit or not exited_on_its_own(task):
        return True
    run = (item for item in slot.version_run(task) if not is_withdrawn(item))
    attempts = [after for before, after in pairwise(run) if exited_on_its_own(before)]
    if policy.window > 0:
        attempts = [attempt for attempt in attempts if attempt.created_at > task.state_since - policy.window]
    return len(attempts) < limit


def follows_owner(task: Task) -> bool:
    """Return whether a sharer's task was stopped only so that its successor can join its owner's next task.

    That does not count as a restart, unless it interrupted a job's work.
    """
    has_left = task.status.state is TaskState.SHUTDOWN and task.status.message == MESSAGE_LEFT_NAMESPACES
    return has_left and not (task.job and task.status.container_id)


def memory_backoff(slot: Slot, task: Task) -> int:
    """Return the minimum delay (ns) before `task` is replaced after kills by the memory guard.

    The delay grows because each attempt empties its node's page cache.
    """
    kills = 0
    for earlier in reversed(slot.version_run(task)):
        if not guard_kill(earlier.status.err):
            break
        kills += 1
        if earlier.ran_for >= MEMORY_BACKOFF_RESET:
            break
    return MEMORY_BACKOFF[min(kills, len(MEMORY_BACKOFF) - 1)]


def exited_on_its_own(task: Task) -> bool:
    """Return whether the task terminated by itself, rather than by shutdown, eviction or node loss."""
    return task.status.state in SELF_TERMINATED and not is_evicted(task)


def last_task(slot: Slot) -> Task:
    """Return the task that determines whether the slot may be refilled. This is the newest, unless that came
    from a rolled-back update and an older task kept running and later exited.
    """
    newest = slot.newest
    if is_withdrawn(newest):
        newest = next((task for task in reversed(slot.tasks) if not is_withdrawn(task)), newest)
    if newest.desired <= TaskState.RUNNING:
        return newest
    # A task that was shut down takes time to stop, so compare with the time it started running.
    since = newest.state_since - (0 if exited_on_its_own(newest) else newest.ran_for)
    later = [task for task in slot.tasks if exited_on_its_own(task) and task.state_since > since]
    return later[-1] if later and later[-1].run_state != RUN_ENDED else newest


def occupants(slot: Slot) -> list[Task]:
    """Return the tasks that occupy the slot: the live ones, or else the last one if its policy forbids a
    restart (until the next update) or a pause has withheld its replacement. A free slot has none.
    """
    if live := slot.live:
        return live
    if withheld := [task for task in slot.tasks if task.withheld_repair and task.is_resumable]:
        return withheld
    last = last_task(slot)
    return [] if last.run_state == RUN_ENDED or may_restart(slot, last) else [last]
