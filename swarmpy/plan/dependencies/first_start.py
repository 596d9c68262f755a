"""The order of first starts: a new service waits until those in its label `start-after` run.

The order is a courtesy. Each wait has a deadline, and none is spent on a service that cannot start.
"""

from swarmpy.model.labels import cron, dependencies
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service
from swarmpy.model.specs import SECOND
from swarmpy.plan.agent.tasks import readiness
from swarmpy.plan.dependencies import conditions
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.orchestrator.slots import Slot, service_slots
from swarmpy.state.cluster_state import ClusterState

MAX_WAIT = 600 * SECOND
"""The limit for the whole wait, which includes the others' pulls."""
STALLED_WAIT = 30 * SECOND
"""How long to wait for a service that does not exist or has no node.

Both are common for a moment during a deployment.
"""
READY_WAIT = 60 * SECOND
"""How long to wait for a started task to become healthy, which may need the service that waits for it."""


def deadlines(now: int, state: ClusterState, service: Service) -> dict[str, int]:
    """Return, by name, the services that hold back this one's first start, and until when at the latest."""
    if service.held is None or not service.awaits_start:
        return {}
    since = service.held.since
    found = {}
    for name in dependencies.predecessors(service.view.labels):
        other = state.service_named(name)
        until = since + STALLED_WAIT if other is None else _deadline(now, state, service, other, since)
        until = min(until, since + MAX_WAIT)
        if now < until:
            found[name] = until
    return found


def _deadline(now: int, state: ClusterState, service: Service, other: Service, since: int) -> int:
    if cron.LABEL in other.view.labels:
        return 0
    if other.awaits_start:
        worst = conditions.summarize(conditions.waits(now, state, other)).state
        if worst == "blocked" or _waits_for(state, other, service):
            return 0
        return since + (STALLED_WAIT if worst == "stalled" else MAX_WAIT)
    slots = service_slots(state, other)
    total = mode_of(other).target_slots(state, other)
    if total and not slots:  # it has just been created or released
        return since + MAX_WAIT
    ready_wait = int((readiness.parse_wait(other.view.labels.get(readiness.LABEL, "")) or 0) * SECOND)
    return max((_slot_deadline(slot, since, max(ready_wait, READY_WAIT)) for slot in slots), default=0)


def _slot_deadline(slot: Slot, since: int, ready_wait: int) -> int:
    """Return until when a dependent service waits for this slot to start, or 0 if it does not.

    As in Compose, a task that has started and then ended counts as started. So does one that could not start.
    """
    if not slot.live or any(task.status.state >= TaskState.RUNNING for task in slot.tasks):
        return 0
    task = slot.newest
    if task.status.state == TaskState.STARTING:
        return task.state_since + ready_wait
    if task.status.state < TaskState.ASSIGNED and task.status.err:
        return task.created_at + STALLED_WAIT
    return since + MAX_WAIT


def _waits_for(state: ClusterState, first: Service, last: Service) -> bool:
    """Return whether a chain of held first starts leads from `first` to `last`."""
    queue = [first]
    for current in queue:
        if current.id == last.id:
            return True
        names = (*dependencies.predecessors(current.view.labels), *conditions.conditions_of(current))
        others = filter(None, map(state.service_named, names))
        queue += [other for other in others if other.awaits_start and other not in queue]
    return False
