"""Start order without a condition: a first start or an update waits while a service in `start-after` starts.

A service counts as starting if it is held itself, or if an update is replacing its only task. The order is
best effort: each wait has a deadline, and nothing waits for a service that cannot start.
"""

from swarmpy.model.labels import cron, dependencies
from swarmpy.model.labels.volumes import parse_lenders
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan.agent.tasks import readiness
from swarmpy.plan.dependencies import conditions
from swarmpy.plan.lookup.namespaces import is_owner
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.orchestrator.slots import Slot, is_dirty, is_stopped, service_slots
from swarmpy.plan.orchestrator.update import PAUSED_STATES
from swarmpy.state.cluster_state import ClusterState

MAX_WAIT = 600 * SECOND
"""The limit for the whole wait, which includes the time that the other services take to pull their images."""
STALLED_WAIT = 30 * SECOND
"""How long to wait for a service that has no node, or in a first start for one that does not exist.

Both are common for a moment during a deployment.
"""
READY_WAIT = 60 * SECOND
"""How long to wait for a started task to become healthy.

The wait is limited because the task's health check may need the waiting service.
"""


def deadlines(now: int, state: ClusterState, service: Service) -> dict[str, int]:
    """Return, by name, the services that hold back this one, and until when at the latest."""
    if service.held is None:
        return {}
    since = service.held.since
    found = {}
    for name in (*dependencies.predecessors(service.requested.view.labels), *_awaited_lenders(service)):
        if (other := state.service_named(name)) is not None:
            until = min(_deadline(now, state, service, other, since), since + MAX_WAIT)
        else:
            until = since + STALLED_WAIT if service.awaits_start else 0
        if now < until:
            found[name] = until
    return found


def _deadline(now: int, state: ClusterState, service: Service, other: Service, since: int) -> int:
    if cron.LABEL in other.view.labels or other.halted_by or other.id == service.id:
        return 0
    if other.held is not None:
        worst = conditions.summarize(conditions.waits(now, state, other)).state
        if worst == "blocked" or _waits_for(state, other, service):
            return 0
        return since + (STALLED_WAIT if worst == "stalled" else MAX_WAIT)
    follows = is_owner(service, other.name.lower()) and not service.view.is_job  # a job would be cut short
    if follows and other.name not in _awaited_lenders(service):
        return 0  # The sharer's node keeps the start order, and `other` may need the sharer's port.
    if other.update is not None and other.update.state in PAUSED_STATES:
        return 0
    slots = service_slots(state, other)
    if not slots:  # it has just been created or released
        return since + MAX_WAIT if mode_of(other).target_slots(state, other) else 0
    if any(_keeps_serving(state, other, task, since) for slot in slots for task in slot.live):
        return 0
    return max(_slot_deadline(state, other, slot, since) for slot in slots)


def _awaited_lenders(service: Service) -> list[str]:
    """Return the services whose volumes a new service borrows.

    It waits for them, because their volumes are known only once they have run.
    """
    if not service.awaits_start:
        return []
    return list(parse_lenders(service.requested.view.task_template.container.labels))


def _keeps_serving(state: ClusterState, service: Service, task: Task, since: int) -> bool:
    """Return whether the task ran before the wait began, and no update leaves its service without a task."""
    if task.status.state is not TaskState.RUNNING or task.state_since > since:
        return False
    is_single = service.view.mode.api_name == "replicated" and service.view.replicas == 1
    stops_first = is_single and service.update_order != "start-first"
    return not (stops_first and is_dirty(service, task, state.nodes.get(task.node_id)))


def _slot_deadline(state: ClusterState, service: Service, slot: Slot, since: int) -> int:
    """Return until when a dependent service waits for this slot to start, or 0 if it does not.

    As in Compose, a task that has started and then ended counts as started. So does a task that could not
    start.
    """
    task = slot.newest
    if not slot.live:
        return 0
    if is_dirty(service, task, state.nodes.get(task.node_id)):  # its update has yet to reach the slot
        return since + MAX_WAIT
    if any(one.status.state >= TaskState.RUNNING and not one.only_pulls for one in slot.version_run(task)):
        return 0
    if task.status.state == TaskState.STARTING:
        ready_wait = readiness.parse_wait(service.view.labels.get(readiness.LABEL, "")) or 0
        return task.state_since + max(int(ready_wait * SECOND), READY_WAIT)
    is_making_room = any(one.desired > TaskState.RUNNING and not is_stopped(state, one) for one in slot.tasks)
    if task.status.state < TaskState.ASSIGNED and task.status.err and not is_making_room:
        return max(one.state_since for one in slot.tasks) + STALLED_WAIT
    return since + MAX_WAIT


def _waits_for(state: ClusterState, first: Service, last: Service) -> bool:
    """Return whether a chain of held services leads from `first` to `last`."""
    queue = [first]
    for current in queue:
        if current.id == last.id:
            return True
        others = filter(None, map(state.service_named, dependencies.required(current.requested.view.labels)))
        queue += [other for other in others if other.held is not None and other not in queue]
    return False
