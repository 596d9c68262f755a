"""The order of updates: a service waits while one in its label `start-after` has its only task replaced.

New tasks would otherwise start while that service is down, and might exit for it. The wait has a deadline.
"""

from collections.abc import Iterator

from swarmpy.model.labels import dependencies
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service
from swarmpy.model.specs import SECOND
from swarmpy.plan.orchestrator.slots import is_dirty
from swarmpy.state.cluster_state import ClusterState

MAX_WAIT = 180 * SECOND
"""Long enough for a database's checkpoint, its shutdown and its start."""


def interrupted(state: ClusterState, service: Service) -> Iterator[str]:
    """Yield the names of the services before this one that an update stops, or is about to."""
    for name in dependencies.predecessors(service.requested.view.labels):
        other = state.service_named(name)
        if other is not None and _stops_for_updates(other) and _awaits_new_task(state, other):
            yield name


def deadlines(now: int, state: ClusterState, service: Service) -> dict[str, int]:
    """Return, by name, the services that hold back this one's update, and until when at the latest."""
    if service.held is None or service.awaits_start:
        return {}
    until = service.held.since + MAX_WAIT
    return dict.fromkeys(interrupted(state, service), until) if now < until else {}


def _stops_for_updates(service: Service) -> bool:
    is_single = service.view.mode.api_name == "replicated" and service.view.replicas == 1
    return is_single and service.update_order != "start-first"


def _awaits_new_task(state: ClusterState, service: Service) -> bool:
    """Return whether an update is in progress or due, and its task does not run yet."""
    tasks = (task for task in state.tasks_of(service.id) if task.status.state is TaskState.RUNNING)
    outdated = [is_dirty(service, task, state.nodes.get(task.node_id)) for task in tasks]
    if service.update is None:  # the planner has not seen the new spec yet
        return any(outdated)
    return service.update.state == "updating" and all(outdated)
