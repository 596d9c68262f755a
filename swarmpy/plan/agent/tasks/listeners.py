"""Listener counts of the tasks behind a route, whose ports nobody has to declare.

A task that is being replaced reports how many listeners it has. Its replacement stays in STARTING until it
has as many. Only the number is compared, so a release may change a port or a socket's path.
"""

from dataclasses import dataclass

from swarmpy.model.messages import AssignedTask
from swarmpy.plan.agent.tasks import readiness

POLL_INTERVAL = 0.1


@dataclass(frozen=True, slots=True)
class Listeners:
    """A reading of `Sockets.count_listeners`. `count` is None if the namespace cannot be inspected."""

    count: int | None
    unchanged_for: float = 0.0


@dataclass(frozen=True, slots=True)
class AwaitListeners:
    """Count a container's listeners until it has `minimum`, and plan again when their number changes or after
    `timeout` seconds. The reading is kept for as long as each plan has this action.
    """

    key: str
    container_id: str
    pid: int
    minimum: int = 0
    timeout: float = 0.0
    interval: float = POLL_INTERVAL


@dataclass(frozen=True, slots=True)
class Verdict:
    """The state of a starting task's wait. `note` says what it waits for, or else is a warning."""

    polls: tuple[AwaitListeners, ...] = ()
    is_waiting: bool = False
    note: str = ""
    error: str = ""
    is_overdue: bool = False
    """Whether nothing has listened in time."""


def judge(assigned: AssignedTask, one: readiness.StartedContainer, found: Listeners | None) -> Verdict:
    """Compare a starting task's listeners with those of the task that it replaces."""
    expected = assigned.expected_listeners
    if expected == 0:
        return Verdict()
    timeout = readiness.wait_timeout(assigned.service_labels, routed=expected is not None)
    if not timeout:
        return Verdict()
    minimum = expected or 1
    remaining = timeout - one.sockets.elapsed
    if found is not None and found.count != 0:  # the new version may have fewer listeners
        remaining = min(remaining, readiness.DEFAULT_WAIT - found.unchanged_for)
    polls = (AwaitListeners(assigned.id, one.id, one.pid, minimum, max(0.0, remaining)),)
    if found is None:
        return Verdict(polls, is_waiting=True)
    if found.count and found.count >= minimum:
        return Verdict((AwaitListeners(assigned.id, one.id, one.pid),))
    if remaining > readiness.CLOCK_TOLERANCE:
        return Verdict(polls, is_waiting=True, note="it does not listen yet like the task that it replaces")
    if found.count != 0 or expected is None:
        return Verdict(polls)
    problem = f"nothing listened within {timeout:g} s, although the task that it replaces did"
    if not assigned.must_listen:
        return Verdict(polls, note=problem, is_overdue=True)
    advice = f"raise the label {readiness.LABEL} if it needs longer, or set it to 0s if it no longer listens"
    return Verdict(error=f"{problem}: {advice}", is_overdue=True)


def to_report(assigned: AssignedTask, reported: int | None, found: Listeners | None) -> int | None:
    """Return `TaskStatus.listeners` for a running task."""
    if not assigned.counts_listeners:
        return None
    if reported is not None or found is None:
        return reported
    return found.count or 0
