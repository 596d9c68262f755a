"""Shared volumes: which tasks must see one directory, and on which node it is.

A volume is shared while any service has it in `Service.shared_volumes`, which
plan/volume_lifecycle/inference.py maintains. The other services that mount it follow it to its node.
"""

from collections.abc import Callable

from swarmpy.model.labels.volumes import LABEL, NONE, PREFERRED
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task, Volume
from swarmpy.plan.volumes.affinity import affinity_of, exclusive_volumes, shared_by, sharers, stays_local
from swarmpy.plan.volumes.mounts import is_local, task_volumes, user_of
from swarmpy.state.cluster_state import ClusterState


def follows(state: ClusterState, service: Service | None) -> bool:
    """Return whether the service's tasks go to a shared volume's node. Only a setting exempts them."""
    if service is None or service.view.mode.api_name.startswith("global"):
        return False
    return affinity_of(state, service) != NONE and service.view.labels.get(LABEL) != PREFERRED


def followed_volumes(state: ClusterState, service: Service | None, task: Task) -> list[str]:
    """Return the sorted names of the shared volumes whose node the task must run on."""
    shared = shared_by(state.services)
    if service is None or not (shared or service.shared_volumes) or not follows(state, service):
        return []
    return sorted(
        name
        for name, volume in task_volumes(state, task, "", service).items()
        if (name in shared or name in service.shared_names) and stays_local(state, volume)
    )


def may_overlap(state: ClusterState, service: Service | None, task: Task) -> bool:
    """Return whether the task's service shares a volume, and the task is the single writer of none."""
    return service is not None and bool(service.shared_names) and not exclusive_volumes(state, service, task)


def guarded_volumes(state: ClusterState, service: Service | None, task: Task) -> set[str]:
    """Return the single-writer volumes for which the task's agent awaits every stopping writer. It cannot
    tell those of a service that shares the volume, so such a volume is left to the planners.
    """
    return {
        name
        for name in exclusive_volumes(state, service, task)
        if not any(
            volume.writable and name in other.shared_names
            for other, volume in sharers(state.services).get(name, ())
        )
    }


def current_copies(state: ClusterState, name: str) -> list[Volume]:
    """Return the copies that hold the volume's data. If there are several, the data is split."""
    copies = [item for item in state.volumes_named(name) if is_local(item)]
    written = [item for item in copies if item.users and not item.unwritten]
    of_slots = [item for item in written if any(user.slot for user in item.users)]
    of_followers = _narrowed(
        of_slots, lambda item: any(follows(state, state.service_named(user.service)) for user in item.users)
    )
    imported = [item for item in copies if item.unclaimed]
    return of_followers or imported or [item for item in copies if item.found] or written


def copies_for(state: ClusterState, task: Task, name: str) -> list[Volume]:
    """Return the copies that the task may use. Until a user chooses among several, a slot keeps its own."""
    user = user_of(task)
    copies = _narrowed(
        current_copies(state, name), lambda item: any(other.service == user.service for other in item.users)
    )
    return _narrowed(copies, lambda item: user in item.users)


def _narrowed(copies: list[Volume], wanted: Callable[[Volume], bool]) -> list[Volume]:
    return [item for item in copies if wanted(item)] or copies


def placed_tasks(state: ClusterState, name: str) -> list[Task]:
    """Return the live tasks that follow the shared volume and have a node, oldest first."""
    services = {service.id: service for service in shared_by(state.services).get(name, ())}
    services |= {service.id: service for service, _ in sharers(state.services).get(name, ())}
    tasks = (
        task
        for service in services.values()
        if follows(state, service)
        for task in state.tasks_of(service.id)
        if task.desired <= TaskState.RUNNING and TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING
    )
    mounting = (task for task in tasks if name in task_volumes(state, task, task.node_id))
    return sorted(mounting, key=lambda task: (task.created_at, task.id))


def writes_to(state: ClusterState, task: Task, name: str) -> bool:
    """Return whether the task mounts the volume read-write."""
    volume = task_volumes(state, task, task.node_id).get(name)
    return volume is not None and volume.writable


def node_of(state: ClusterState, name: str) -> str:
    """Return the ID of the shared volume's node, or "" if it has none or several. Until a task has run, that
    is the node of the oldest writer.
    """
    if copies := current_copies(state, name):
        return copies[0].node_id if len(copies) == 1 else ""
    return next((task.node_id for task in placed_tasks(state, name) if writes_to(state, task, name)), "")
