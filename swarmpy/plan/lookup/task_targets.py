"""Chooses the task that exec, cp or port-forward reaches, from a user's reference."""

from contextlib import suppress
from operator import attrgetter

from swarmpy.model.errors import InvalidArgument, NotFound, Unavailable
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.plan.lookup import references
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.state.cluster_state import ClusterState

SHORT_ID = 12
"""The shortest ID prefix that names a container of another node. `docker inspect db` tries containers first,
and must go on to find the service db even if some container's ID begins with those letters.
"""


def resolve(state: ClusterState, reference: str) -> Task:
    """Resolve SERVICE, SERVICE.SLOT, SERVICE.NODE or a task, in that order, to a task with a container.

    Raises NotFound, InvalidArgument, or Unavailable if no such task runs at the moment.
    """
    if service := state.service_named(reference) or state.services.get(reference):
        return _best(state, state.tasks_of(service.id), f"service {service.name}")
    # Hostnames and container names contain dots too, so try every split, longest service name first.
    splits = [(reference[:at], reference[at + 1 :]) for at, char in enumerate(reference) if char == "."]
    named = [(found, rest) for name, rest in reversed(splits) if (found := state.service_named(name))]
    for service, suffix in named:
        if tasks := [task for task in state.tasks_of(service.id) if _is_at(state, task, suffix)]:
            return _best(state, tasks, reference)
    if task := by_container(state, reference):
        return task
    if named:
        raise NotFound(f"no task {reference}: {_list_hint(named[0][0].name)}")
    return _by_prefix(state, reference)


def by_container(state: ClusterState, reference: str) -> Task | None:
    """Return the task that has this container ID, container name or task ID. Raises InvalidArgument."""
    if len(reference) < SHORT_ID:
        return None
    if "." in reference:
        named = state.tasks.get(reference.rpartition(".")[2])
        matches = [named] if named is not None and named.name == reference.removeprefix("/") else []
    else:
        matches = [
            task
            for task in state.tasks
            if task.id.startswith(reference) or task.status.container_id.startswith(reference)
        ]
    owners = {_owner(state, task).id for task in matches}
    if len(owners) > 1:
        raise InvalidArgument(f"{reference} is ambiguous ({len(owners)} tasks match): use the task's name")
    return _owner(state, matches[0]) if matches and matches[0].status.container_id else None


def _owner(state: ClusterState, task: Task) -> Task:
    """Return the task that now has the container of `task`.

    After a restart in place, that is a later task.
    """
    heirs = [
        other
        for other in state.tasks_of(task.service_id)
        if other.status.reuse and other.status.container_id == task.status.container_id
        if (other.node_id, other.slot) == (task.node_id, task.slot)
    ]
    return max(heirs, key=attrgetter("created_at"), default=task)


def _by_prefix(state: ClusterState, reference: str) -> Task:
    service: Service | None = None
    with suppress(NotFound):
        service = references.service(state, reference)
    try:
        task = references.task(state, reference)
    except NotFound:
        if service is None:
            raise NotFound(f"no service or task {reference} found") from None
        return _best(state, state.tasks_of(service.id), f"service {service.name}")
    if service is not None:
        raise InvalidArgument(f"{reference} is ambiguous (a service and a task match): use a name")
    if not task.status.container_id:
        raise Unavailable(f"task {task.name} has no container: it is {task.status.state.api_name}")
    return _owner(state, task)


def _is_at(state: ClusterState, task: Task, suffix: str) -> bool:
    """Return whether `suffix` is the task's slot, or its node's ID or hostname."""
    node = state.nodes.get(task.node_id)
    return suffix == str(task.slot) or (node is not None and suffix in (node.id, node.hostname))


def _best(state: ClusterState, tasks: list[Task], subject: str) -> Task:
    """Return the best running task: prefer one that is not being stopped, then one that is ready, then the
    lowest slot.

    A starting task is eligible, because one that never becomes healthy is the one to debug.
    """
    live = [
        task
        for task in tasks
        if task.status.state in (TaskState.STARTING, TaskState.RUNNING)
        and task.status.container_id
        and is_reachable(state.nodes.get(task.node_id))
    ]
    if not live:
        hint = f": {_list_hint(tasks[0].service_name)}" if tasks else ""
        raise Unavailable(f"{subject} has no running task{hint}")
    return min(
        live,
        key=lambda task: (task.desired > TaskState.RUNNING, -task.status.state, task.slot, task.node_id),
    )


def _list_hint(service: str) -> str:
    return f"`swarmpy service ps {service}` lists the tasks"
