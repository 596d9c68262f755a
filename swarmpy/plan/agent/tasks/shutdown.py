"""Host shutdown: when a node stops a task on its own instead of waiting for the leader's instruction.

The node reports that it is shutting down. The leader then takes its tasks out of the load balancers, waits
for the acknowledgements and tells the node to stop them, as in any other stop. The limits here end that wait
if no leader reacts. All times are seconds since the shutdown began.
"""

from collections.abc import Iterable

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.messages import AssignedTask
from swarmpy.model.specs import SECOND, endpoint_view, template_view
from swarmpy.plan.network import draining
from swarmpy.plan.orchestrator.drain_delay import ACK_TIMEOUT, drain_delay

LEADER_TIMEOUT = 5.0
"""Seconds allowed for a leader to be found or to react. An election takes one or two."""
KILL_TIMEOUT = 30.0
"""Seconds beyond the grace period for the Engine to kill a container and report its exit."""
BUDGET = 20 * 60.0
"""Seconds within which tasks should have stopped. Less than TimeoutStopSec in swarmpy-shutdown.service."""


def stop_time(task: AssignedTask) -> float:
    """Return when to stop the task at the latest. A long drain delay never shortens the grace period."""
    drain = ACK_TIMEOUT + drain_delay(task.service_labels) if task.networks else 0.0
    drain += draining.REQUEST_TIMEOUT if endpoint_view(task.endpoint).routed else 0.0
    return LEADER_TIMEOUT + min(drain, max(0.0, BUDGET - _grace(task)))


def overdue(elapsed: float, without_leader: float, tasks: Iterable[AssignedTask]) -> list[str]:
    """Return the IDs of the tasks to stop now. `without_leader` is the seconds since the last session."""
    return [
        task.id
        for task in tasks
        if task.desired <= TaskState.RUNNING
        and (without_leader >= LEADER_TIMEOUT or elapsed >= stop_time(task))
    ]


def deadline(tasks: Iterable[AssignedTask]) -> float:
    """Return when to give up on containers that do not stop."""
    return max((stop_time(task) + _grace(task) for task in tasks), default=0.0) + KILL_TIMEOUT


def _grace(task: AssignedTask) -> float:
    return template_view(task.template).container.stop_time / SECOND
