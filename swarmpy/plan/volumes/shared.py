"""Shared volumes: which tasks must see one directory, and on which node it is.

A volume is shared while any service has it in `Service.shared_volumes`, which
plan/volume_lifecycle/inference.py maintains. The other services that mount it follow it to its node.
"""

from collections.abc import Callable, Sequence

from swarmpy.model import storage
from swarmpy.model.choices import ONE_FOLDER
from swarmpy.model.images import repository_of
from swarmpy.model.labels.compose import is_from_compose
from swarmpy.model.labels.volumes import LABEL, NONE, PREFERRED
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task, Volume
from swarmpy.plan import constraints
from swarmpy.plan.lookup.choices import is_chosen
from swarmpy.plan.volumes.affinity import affinity_of, exclusive_volumes, shared_by, sharers, stays_local
from swarmpy.plan.volumes.mounts import is_local, task_volumes, user_of
from swarmpy.state.cluster_state import ClusterState


def follows(state: ClusterState, service: Service | None) -> bool:
    """Return whether the service's tasks go to a shared volume's node.

    They do unless the service is global, or a setting exempts them.
    """
    if service is None or service.view.mode.api_name.startswith("global"):
        return False
    return affinity_of(state, service) != NONE and service.view.labels.get(LABEL) != PREFERRED


def can_meet(state: ClusterState, service: Service, other: Service) -> bool:
    """Return whether a node meets the constraints of both. Otherwise they ask for separate volumes."""
    placements = (one.view.task_template.placement for one in (service, other))
    expressions = tuple(text for one in placements for text in one.constraints)
    return any(constraints.node_matches(expressions, node) for node in state.nodes)


def _stays_apart(state: ClusterState, service: Service | None, sharing: Sequence[Service]) -> bool:
    """Return whether a Compose file's service has no node in common with any that is `sharing` a volume."""
    if service is None or not sharing or not is_from_compose(service.view.labels):
        return False
    return not any(other.id == service.id or can_meet(state, service, other) for other in sharing)


def is_database(state: ClusterState, service: Service) -> bool:
    """Return whether the service looks like a database whose replicas would all use one data directory."""
    container = service.view.task_template.container
    if service.view.is_job or any("{{" in one.source for one in container.mounts):
        return False
    is_known = storage.needs_own_copies(
        repository_of(container.image), (one.target for one in container.mounts)
    )
    return is_known and not is_chosen(state, ONE_FOLDER, service.name)


def followed_volumes(state: ClusterState, service: Service | None, task: Task) -> list[str]:
    """Return the sorted names of the shared volumes whose node the task must run on."""
    shared = shared_by(state.services)
    if service is None or not (shared or service.shared_volumes) or not follows(state, service):
        return []
    own = {item.name for item in service.shared_volumes}
    return sorted(
        name
        for name, volume in task_volumes(state, task, "", service).items()
        if (name in shared or name in own)
        and stays_local(state, volume)
        and (name in own or not _stays_apart(state, service, shared[name]))
    )


def may_overlap(state: ClusterState, service: Service | None, task: Task) -> bool:
    """Return whether the task's service shares a volume, and the task is the single writer of none."""
    return service is not None and bool(service.shared_names) and not exclusive_volumes(state, service, task)


def current_copies(state: ClusterState, name: str, sharing: Sequence[Service] = ()) -> list[Volume]:
    """Return the copies that hold the volume's data. If there are several, the data is split. `sharing` is
    for services that do not share it yet.
    """
    sharing = sharing or shared_by(state.services).get(name, ())

    def is_apart(item: Volume) -> bool:
        users = [state.service_named(user.service) for user in item.users]
        return bool(users) and all(_stays_apart(state, user, sharing) for user in users)

    copies = [item for item in state.volumes_named(name) if is_local(item) and not is_apart(item)]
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
    sharing = shared_by(state.services).get(name, ())
    services = {service.id: service for service in sharing}
    services |= {service.id: service for service, _ in sharers(state.services).get(name, ())}
    tasks = (
        task
        for service in services.values()
        if follows(state, service) and not _stays_apart(state, service, sharing)
        for task in state.tasks_of(service.id)
        if task.desired <= TaskState.RUNNING and TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING
    )
    mounts = ((task, task_volumes(state, task, task.node_id).get(name)) for task in tasks)
    mounting = (task for task, volume in mounts if volume and stays_local(state, volume))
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
