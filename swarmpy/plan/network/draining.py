"""Connection draining: how long a task keeps running after it is removed from load balancing.

A task that is to be shut down is taken out of load balancing immediately. Its node is instructed to stop it
only after every node that may send it traffic has acknowledged the new table, or ACK_TIMEOUT has passed, and
after a further drain delay in which in-flight requests can complete. The proxies of routes report their
requests, so those are awaited for longer.

A service's last task behind a route first stays in load balancing for the requests that precede the hold.
"""

from collections.abc import Collection
from dataclasses import dataclass

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Task
from swarmpy.plan.network.tables import serving_tasks
from swarmpy.plan.orchestrator.drain_delay import ACK_TIMEOUT
from swarmpy.state.cluster_state import ClusterState

DOWN_NODE_GRACE = 15.0
"""Seconds for which a down node is still waited for: if only its daemon is restarting, its kernel keeps load
balancing.
"""
REQUEST_TIMEOUT = 30.0
"""Seconds after the last acknowledgement for which requests through a route may delay the stop signal."""
GAP_REQUEST_TIMEOUT = 15.0
"""Like REQUEST_TIMEOUT, while the service has no other task.

New requests are held meanwhile, by default for twice as long.
"""
TRANSFER_TIMEOUT = 600.0
"""Like REQUEST_TIMEOUT, for uploads and downloads that make progress (see `transfers`)."""
TRANSFER_CHECK_INTERVAL = 1.0
"""Seconds between checks of a task that runs only for its transfers, to see whether something has begun to
wait for it to stop.
"""
HOLD_SETUP_TIMEOUT = 5.0
"""Seconds for a task behind a route to report its listeners, and for all proxies to hold new requests."""
WITHDRAWAL_RETRY_INTERVAL = 1.0
CLOCK_TOLERANCE = 0.001
"""Remaining waits below this many seconds count as elapsed, because timers and clocks differ slightly."""


@dataclass(frozen=True, slots=True)
class DrainingTask:
    """A task being drained. Times are seconds on the leader's monotonic clock; `acked_at` is None until all
    nodes have acknowledged.
    """

    task_id: str
    version: int
    """The cluster state version that removed the task from load balancing."""
    since: float
    delay: float
    acked_at: float | None = None


def needs_drain(task: Task, sent_desired: TaskState | None) -> bool:
    """Return whether a running task on a network must stop, and its node has not yet been sent that state."""
    return (
        bool(task.networks or task.joins)
        and task.desired > TaskState.RUNNING
        and task.status.state == TaskState.RUNNING
        and not (task.kept or task.is_resumable)
        and sent_desired is not None
        and sent_desired <= TaskState.RUNNING
    )


def remaining_wait(now: float, draining: DrainingTask, unacked: Collection[str]) -> float:
    """Return the seconds until the task may be stopped. `unacked` lists the nodes on its networks that have
    not acknowledged its removal from load balancing.
    """
    if draining.acked_at is not None:
        remaining = draining.acked_at + draining.delay - now
        return remaining if remaining > CLOCK_TOLERANCE else 0.0
    ack_wait = draining.since + ACK_TIMEOUT - now
    if unacked and ack_wait > 0:
        return ack_wait + draining.delay
    return draining.delay


def request_timeout(state: ClusterState, task: Task) -> float:
    """Return for how long the requests to a draining task are awaited."""
    service = state.services.get(task.service_id)
    is_wanted = service is not None and not service.view.is_scaled_to_zero
    in_gap = is_wanted and not serving_tasks(state, list(state.tasks_of(task.service_id)))
    return GAP_REQUEST_TIMEOUT if in_gap else REQUEST_TIMEOUT


def remaining_request_wait(now: float, draining: DrainingTask, timeout: float) -> float:
    """Return the seconds for which a task that still has requests from a proxy may keep running."""
    remaining = (now if draining.acked_at is None else draining.acked_at) + timeout - now
    return remaining if remaining > CLOCK_TOLERANCE else 0.0
