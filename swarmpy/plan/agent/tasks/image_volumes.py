"""The node's decisions about volumes that only an image declares. The leader's are in plan/volumes/kept.py.

The node reports their names and which of them are empty, and does not delete those that hold data. It also
updates the image's files in these volumes, and in the named volumes that are mounted over a built image.
"""

from collections.abc import Iterator

from swarmpy.gotemplate.errors import TemplateError
from swarmpy.model import storage
from swarmpy.model.images import pushed_id
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.limits import MAX_REPLICAS
from swarmpy.model.objects import VolumeUser
from swarmpy.model.specs import SECOND, template_view
from swarmpy.model.streams.volumes import Mark, MarkParams
from swarmpy.plan.agent.tasks.container import NODE_LABEL, template_context
from swarmpy.plan.agent.tasks.model import (
    NOT_FOLLOWED,
    Container,
    Followed,
    ImageVolumes,
    InspectVolumes,
    KeptFolders,
    LocalTask,
    Remove,
    WorkerState,
)
from swarmpy.plan.template import expand_container
from swarmpy.plan.volumes.built_files import followed_mounts
from swarmpy.plan.volumes.kept import anonymous_paths, image_mounts, mounted_paths

RETENTION = 7 * 24 * 3600 * SECOND
"""How long a volume with data outlasts its container if no later task takes it over."""


def kept_volumes(local: LocalTask) -> ImageVolumes:
    """Return the image volumes that the task passes on to its successor."""
    return tuple(image_mounts(local.assigned.template).items())


def kept_folders(node_state: WorkerState, local: LocalTask) -> KeptFolders | None:
    """Return the kept volumes whose files are still in an earlier task's container.

    Return None if this node does not have that container.
    """
    source = node_state.tasks.get(local.assigned.copied_from)
    if source is None:
        return None
    container = next((one for one in node_state.containers if one.task_id == source.id), None)
    mounted = mounted_paths(source.assigned.template)
    volumes = tuple(item for item in kept_volumes(local) if item[0] not in mounted)
    return KeptFolders(container.id, volumes) if container else None


def followed_volumes(node_state: WorkerState, local: LocalTask) -> Followed:
    """Return the named volumes that follow the task's image. Neither a canary nor a one-off task changes the
    files that the service's other tasks use.
    """
    task = local.assigned
    spec = template_view(task.template).container
    if not followed_mounts(spec) or task.slot > MAX_REPLICAS or task.service_id == task.id:
        return NOT_FOLLOWED
    try:
        volumes = followed_mounts(expand_container(spec, template_context(task, node_state.node)))
    except TemplateError:
        return NOT_FOLLOWED  # the task is rejected
    rivals = list(_with_other_image(node_state, local))
    have_ended = all(item.status.state in TERMINAL for item in rivals)
    ended = frozenset(item.id for item in rivals) if have_ended else None
    return Followed(tuple(volumes.items()), task.short_service_name, ended)


def _with_other_image(node_state: WorkerState, local: LocalTask) -> Iterator[LocalTask]:
    """Yield the service's tasks on this node that have been started with another image."""
    own = pushed_id(template_view(local.assigned.template).container)
    for other in node_state.tasks.values():
        is_sibling = other.assigned.service_id == local.assigned.service_id
        has_started = other.status.state >= TaskState.STARTING
        if is_sibling and has_started and pushed_id(template_view(other.assigned.template).container) != own:
            yield other


def _created_volumes(local: LocalTask, container: Container) -> ImageVolumes:
    """Return the image volumes that the Engine created for this container.

    A job has none, because its image volumes hold no data.
    """
    if local.assigned.job:
        return ()
    return tuple(item for item in container.anonymous_volumes if item[0] in container.image_volumes)


def inspection(node_state: WorkerState, local: LocalTask, container: Container) -> InspectVolumes | None:
    """Return the inspection of the container's volumes that is due, or None.

    One is due after the container starts, and one after it exits. If an earlier daemon process made the
    latter, it is repeated before the container is removed. Another is due once the tasks with other images
    have ended, as after a start-first update or its rollback.
    """
    is_leaving = local.unassigned or local.assigned.desired is TaskState.REMOVE
    if container.state == "created" or (local.status.state in TERMINAL and not is_leaving):
        return None
    is_final = not container.alive
    last = local.inspected
    if last is not None and last.is_final and is_final:
        return None
    followed = followed_volumes(node_state, local)
    if last is not None and last.is_final == is_final and last.followed == followed:
        return None
    created = _created_volumes(local, container)
    volumes = tuple((dict(kept_volumes(local)) | dict(created)).items())
    if not (volumes or followed.volumes):
        return None
    return InspectVolumes(local.id, container.image_id, volumes, created, is_final, followed)


def reusable_volumes(local: LocalTask, container: Container) -> ImageVolumes:
    """Return the volumes that a successor could take over: the image's, and those of anonymous mounts."""
    if not (container.alive and container.anonymous_volumes) or local.assigned.job:
        return ()
    paths = {*container.image_volumes, *anonymous_paths(local.assigned.template)}
    return tuple(item for item in container.anonymous_volumes if item[0] in paths)


def empty_paths(local: LocalTask, container: Container, state: TaskState) -> tuple[str, ...]:
    """Return the paths to report as empty. A starting task has none, because it may be about to fill them."""
    if state < TaskState.RUNNING or local.inspected is None or local.inspected.is_final == container.alive:
        return ()
    return tuple(path for path, _ in local.inspected.empty)


def removal(now: int, local: LocalTask | None, container: Container) -> Remove:
    """Return the removal of a task's container. If nothing is known of the task, its image volumes stay."""
    volumes = dict(container.anonymous_volumes)
    lasting = Mark(at=0, node=container.labels.get(NODE_LABEL, ""))
    marks: dict[str, Mark] = {}
    if local is None and container.state != "created":
        marks = dict.fromkeys(container.image_volumes, lasting)
    elif local is not None:
        user = VolumeUser(local.assigned.service_name, local.assigned.slot)
        expiring = Mark(at=0, node=lasting.node, users=(user,), until=now + RETENTION)
        marks = dict.fromkeys(_paths_with_data(local, container), expiring)
        for mount in template_view(local.assigned.template).container.mounts:
            if mount.source == volumes.get(mount.target):
                marks[mount.target] = lasting
    kept = tuple(MarkParams(name=name, mark=marks[path]) for path, name in volumes.items() if path in marks)
    discarded = tuple(name for path, name in volumes.items() if kept and path not in marks)
    return Remove(local.id if local else container.id, container.id, kept, discarded)


def _paths_with_data(local: LocalTask, container: Container) -> set[str]:
    if container.state == "created":
        return set()
    empty = empty_paths(local, container, TaskState.SHUTDOWN)
    written = (path for path, _ in _created_volumes(local, container) if path not in empty)
    return {path for path in written if not storage.is_scratch_path(path)}
