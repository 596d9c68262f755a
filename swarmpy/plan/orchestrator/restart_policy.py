"""Restart policy: whether an ended task may be replaced, and which tasks therefore still fill their slot.

Everything is read from the retained history of the slot (the reaper keeps MaxAttempts + 1 tasks), so a new
leader decides as the old one would have. What does not belong here: replacing (restart.py).
"""

from __future__ import annotations

from itertools import pairwise

from swarmpy.model.lifecycle import SELF_TERMINATED, TaskState
from swarmpy.model.objects import Task
from swarmpy.plan.orchestrator.enforcer import is_evicted
from swarmpy.plan.orchestrator.slots import Slot

MAX_COUNTED_ATTEMPTS = 1000
"""Attempts that are counted at most, as each is a task that is kept. Who allows more sets no limit."""


def max_attempts(task: Task) -> int:
    """How many attempts the policy that the task was made with allows; 0: any number."""
    limit = task.view.restart_policy.max_attempts
    return limit if 0 < limit <= MAX_COUNTED_ATTEMPTS else 0


def may_restart(slot: Slot, task: Task) -> bool:
    """Whether the policy that the task was made with allows a replacement after it.

    `any` always, `on-failure` unless it completed, `none` never; a job's task never once it has completed.
    MaxAttempts counts replacements of this run of one spec version in this slot; with a Window, only those
    made within it before the task ended. It is there to end a crash loop: who lost its node, by a failure or
    a drain, did not crash.
    """
    policy = task.view.restart_policy
    if policy.condition == "none":
        return False
    if (task.job or policy.condition == "on-failure") and task.status.state == TaskState.COMPLETE:
        return False
    limit = max_attempts(task)
    if not limit or not exited_on_its_own(task):
        return True
    attempts = [after for before, after in pairwise(slot.version_run(task)) if exited_on_its_own(before)]
    if policy.window > 0:
        attempts = [attempt for attempt in attempts if attempt.created_at > task.state_since - policy.window]
    return len(attempts) < limit


def exited_on_its_own(task: Task) -> bool:
    """Whether the task is over though nobody ended it, nor lost its node."""
    return task.status.state in SELF_TERMINATED and not is_evicted(task)


def last_task(slot: Slot) -> Task:
    """The task that says whether another one may follow in the slot: the newest, unless an update made it
    that was taken back, and an older one ran on and ended by itself."""
    newest = slot.newest
    if newest.desired <= TaskState.RUNNING:
        return newest
    # Who was ended takes a while to stop: what counts is when it came to run.
    since = newest.state_since - (0 if exited_on_its_own(newest) else newest.ran_for)
    later = [task for task in slot.tasks if exited_on_its_own(task) and task.state_since > since]
    return later[-1] if later else newest


def occupants(slot: Slot) -> list[Task]:
    """The tasks that fill the slot: the live ones, else the last one where the policy says that nothing
    may follow it (until an update). Empty: the slot is free."""
    if live := slot.live:
        return live
    last = last_task(slot)
    return [] if may_restart(slot, last) else [last]
