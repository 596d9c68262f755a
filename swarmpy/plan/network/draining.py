"""Leaving traffic: how long a task that is to stop goes on running, so that no request meets its end.

A task that is no longer wanted is out of all tables at once. Its node is told to stop it only when every
node that may still send it requests has said that its balancers know, or when that takes too long; then the
drain delay passes, in which requests that were under way come to their end.
What belongs here: the decision. What does not: who has said so (manager/dispatcher/draining.py).
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Task

ACK_TIMEOUT = 10.0
"""Seconds for which nodes that do not answer are waited for. Slow ones took up to three seconds."""
DOWN_NODE_GRACE = 15.0
"""Seconds for which a node that is down is taken to come back: of one whose daemon alone is away, and slow to
start, the kernel goes on balancing."""
DEFAULT_DRAIN_DELAY = 1.0
"""Seconds between the last answer and the stop signal, where the service does not say."""
CLOCK_TOLERANCE = 0.001
"""Seconds that are not waited for any more: timers and clocks do not agree to the last digit."""
MAX_DRAIN_DELAY = 3600.0
DRAIN_LABEL = "io.swarmpy.drain-delay"
"""Service label: seconds between leaving traffic and the stop signal."""


@dataclass(frozen=True, slots=True)
class DrainingTask:
    """A task on its way out. Times in seconds of the leader's monotonic clock; `answered` is when the last
    node had answered, None while one has not."""

    task_id: str
    version: int
    """The world's version since which it is not in traffic."""
    since: float
    delay: float
    acked_at: float | None = None


def needs_drain(task: Task, sent_desired: TaskState | None) -> bool:
    """Whether the task is in traffic as its node was last told, and is not to be any more."""
    return (
        bool(task.networks)
        and task.desired > TaskState.RUNNING
        and task.status.state == TaskState.RUNNING
        and sent_desired is not None
        and sent_desired <= TaskState.RUNNING
    )


def drain_delay(labels: dict[str, str]) -> float:
    """The drain delay that the service's labels ask for, in seconds; what cannot be read is the default."""
    seconds = parse_drain_delay(labels.get(DRAIN_LABEL, ""))
    return DEFAULT_DRAIN_DELAY if seconds is None else seconds


def parse_drain_delay(text: str) -> float | None:
    """A drain delay as it is written; None for what is none."""
    try:
        seconds = float(text)
    except ValueError:
        return None
    return seconds if 0 <= seconds <= MAX_DRAIN_DELAY else None


def remaining_wait(now: float, draining: DrainingTask, unacked: Collection[str]) -> float:
    """Seconds for which the task is to go on; 0: it may be told to stop. `silent`: nodes on its networks
    that have not said that it is out of their balancers."""
    if draining.acked_at is not None:
        remaining = draining.acked_at + draining.delay - now
        return remaining if remaining > CLOCK_TOLERANCE else 0.0
    ack_wait = draining.since + ACK_TIMEOUT - now
    if unacked and ack_wait > 0:
        return ack_wait + draining.delay
    return draining.delay
