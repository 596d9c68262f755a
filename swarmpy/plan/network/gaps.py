"""Finds gaps behind a route, during which the route holds its requests.

A gap is the time in which a service that a routed service requires has no task, because swarmpy itself is
replacing that task. Gaps are derived from the tasks, so it does not matter which planner replaces them. A
task is asked for its listeners only if it is still running when its replacement is created. A crash or a lost
node therefore causes no gap.
"""

from collections.abc import Iterable
from typing import NamedTuple

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.model.objects.tasks import WITHDRAWN_LABEL
from swarmpy.plan.lookup.namespaces import owner_of
from swarmpy.plan.lookup.needs import routed_in_front
from swarmpy.plan.orchestrator.probe_history import last_to_run
from swarmpy.plan.orchestrator.slots import is_stopped, service_slots
from swarmpy.state.cluster_state import ClusterState


class Succession(NamedTuple):
    """A slot's newest live task, and the last one that ran before it."""

    old: Task
    new: Task


class ListenerDuties(NamedTuple):
    """The fields of `AssignedTask` with these names."""

    counts_listeners: bool = False
    expected_listeners: int | None = 0
    must_listen: bool = False


NO_DUTIES = ListenerDuties()


def successions(state: ClusterState, service: Service | None) -> list[Succession]:
    """Return the succession in each slot of a service that is behind a route.

    Jobs and other services have none.
    """
    if service is None or service.view.is_job:
        return []
    if not (state.services_requiring(service.name) or owner_of(state, service)):
        return []
    if not routed_in_front(state, service):
        return []
    found = []
    for slot in service_slots(state, service):
        if live := slot.live:
            old = last_to_run(task for task in slot.tasks if task.created_at < live[-1].created_at)
            if old is not None:
                found.append(Succession(old, live[-1]))
    return found


def _can_count(state: ClusterState, task: Task) -> bool:
    """Return whether the task runs in a task's network namespace, where listeners can be counted."""
    if task.status.state is not TaskState.RUNNING or is_stopped(state, task) or task.is_resumable:
        return False
    return bool(task.joins) or any(network.addresses for network in task.networks)


def listener_duties(state: ClusterState, service: Service | None) -> dict[str, ListenerDuties]:
    """Return, by task ID, what the nodes must find out about the listeners of the service's tasks."""
    duties = {}
    for old, new in successions(state, service):
        expected: int | None = old.status.listeners or 0
        is_serving = False
        if _can_count(state, old):
            duties[old.id] = ListenerDuties(counts_listeners=True)
            expected = old.status.listeners
            is_serving = old.desired is TaskState.RUNNING
        if new.status.state < TaskState.RUNNING and expected != 0:
            duties[new.id] = ListenerDuties(expected_listeners=expected, must_listen=is_serving)
    return duties


def _may_be_needed(task: Task) -> bool:
    return task.status.listeners != 0 and WITHDRAWN_LABEL not in task.labels


def needs_withdrawal(state: ClusterState, task: Task) -> bool:
    """Return whether a retired task is, or could become, one of the `interim_backends`."""
    if not _may_be_needed(task):
        return False
    duties = listener_duties(state, state.services.get(task.service_id))
    return duties.get(task.id, NO_DUTIES).counts_listeners


def _while_vacant(state: ClusterState, service_id: str) -> list[Succession]:
    """Return the service's successions if it has no running task that is wanted."""
    pairs = successions(state, state.services.get(service_id))
    if not pairs:
        return []
    tasks = state.tasks_of(service_id)
    if any(task.kept or task.desired is task.status.state is TaskState.RUNNING for task in tasks):
        return []
    return pairs


def gap_tasks(state: ClusterState, service_id: str) -> list[Task]:
    """Return the tasks for whose replacement the routes in front of the service hold their requests."""
    return [
        task
        for task, _ in _while_vacant(state, service_id)
        if task.status.listeners and task.status.state not in (TaskState.COMPLETE, TaskState.FAILED)
    ]


def interim_backends(state: ClusterState, tasks: Iterable[Task]) -> frozenset[str]:
    """Return the IDs of the `tasks` that remain in their stack's load balancers only because a gap is
    beginning.

    The old task stays until it is withdrawn, because a request that began before the hold may still have to
    connect to it.
    """
    candidates = {
        task.id: task.service_id
        for task in tasks
        if task.desired is TaskState.SHUTDOWN and task.status.state is TaskState.RUNNING
    }
    pairs = [pair for service_id in set(candidates.values()) for pair in _while_vacant(state, service_id)]
    found = {old.id for old, _ in pairs if _can_count(state, old) and _may_be_needed(old)}
    return frozenset(candidates.keys() & found)
