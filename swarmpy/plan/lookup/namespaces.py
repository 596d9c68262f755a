"""The services and tasks that share namespaces. An owner and its sharers form a *group*, on one node."""

from collections.abc import Iterable

from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.namespaces import NETWORK, Shared, shared_by
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.model.specs import TaskTemplate
from swarmpy.state.cluster_state import ClusterState


def shared_in(template: TaskTemplate) -> Shared:
    """Return the namespaces that tasks with this template join."""
    return shared_by(template.container.labels)


def bypassed_owner(present: TaskTemplate, other: TaskTemplate) -> str:
    """Return the name of the service whose network `present` uses, if `other` has a network of its own."""
    shared = shared_in(present)
    leaves = NETWORK in shared.namespaces and NETWORK not in shared_in(other).namespaces
    return shared.owner if leaves else ""


def _in_stack_of(service: Service | None, other: Service | None) -> Service | None:
    """Return `other` if it is another service of the same stack.

    A service never joins the namespaces of another stack's service.
    """
    if service is None or other is None or other.id == service.id:
        return None
    return (
        other if other.view.labels.get(NAMESPACE_LABEL) == service.view.labels.get(NAMESPACE_LABEL) else None
    )


def owner_of(state: ClusterState, service: Service) -> Service | None:
    """Return the service whose namespaces this one joins."""
    name = shared_in(service.view.task_template).owner
    return _in_stack_of(service, state.service_named(name)) if name else None


def owner_for(state: ClusterState, task: Task) -> Service | None:
    """Return the service whose namespaces the task joins.

    The task's own template decides, because it may have an earlier spec or be a one-off task.
    """
    name = shared_in(task.view).owner
    return _in_stack_of(state.services.get(task.source_id), state.service_named(name)) if name else None


def is_owner(service: Service, name: str) -> bool:
    """Return whether the latest spec of `service` joins the service with this lower-case name."""
    return shared_in(service.requested.view.task_template).owner.lower() == name


def sharers_of(state: ClusterState, service: Service) -> list[Service]:
    """Return the services that join this one's namespaces, sorted by name."""
    found = (one for one in state.services_joining(service.name) if _in_stack_of(service, one))
    return sorted(found, key=lambda one: one.name)


def partners(state: ClusterState, service: Service | None) -> list[Service]:
    """Return the other services of this one's group that have replicas, sorted by name."""
    if service is None or not state.indexes["service", "joins"]:
        return []
    group = [service]
    for member in group:
        neighbours = filter(None, (owner_of(state, member), *sharers_of(state, member)))
        group += [one for one in neighbours if all(one.id != known.id for known in group)]
    return sorted(
        (one for one in group[1:] if one.view.is_job or one.view.replicas), key=lambda one: one.name
    )


def tasks_beside(state: ClusterState, task: Task) -> list[Task]:
    """Return the live tasks of its service's partners on the task's node."""
    others = partners(state, state.services.get(task.service_id))
    tasks = (one for other in others for one in state.tasks_of(other.id))
    return [one for one in tasks if one.node_id == task.node_id and one.desired <= TaskState.RUNNING]


def task_to_join(state: ClusterState, owner: Service | None, placed: Iterable[Task] = ()) -> Task | None:
    """Return the owner's newest task once that has a node. `placed` has tasks that are not stored yet."""
    if owner is None:
        return None
    tasks = {one.id: one for one in (*state.tasks_of(owner.id), *placed)}.values()
    live = (one for one in tasks if one.desired <= TaskState.RUNNING and one.status.state not in TERMINAL)
    usable = (one for one in live if not (one.only_pulls or one.is_canary))
    newest = max(usable, key=lambda one: (-one.slot, one.created_at, one.id), default=None)
    return newest if newest and newest.status.state >= TaskState.ASSIGNED else None
