"""The node's decisions about volumes that only an image declares. The leader's are in plan/volumes/kept.py.

The node reports their names and which of them are empty, and does not delete those that hold data.
"""

import posixpath

from swarmpy.model import storage
from swarmpy.model.images import repository_of
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import VolumeUser
from swarmpy.model.specs import SECOND, template_view
from swarmpy.model.streams.volumes import Mark, MarkParams
from swarmpy.plan.agent.tasks.container import NODE_LABEL
from swarmpy.plan.agent.tasks.model import Container, ImageVolumes, InspectVolumes, LocalTask, Remove
from swarmpy.plan.volumes.data import needs_name
from swarmpy.plan.volumes.mounts import is_from_image, volume_mounts

RETENTION = 7 * 24 * 3600 * SECOND
"""How long a volume with data outlasts its container if no later task takes it over."""


def kept_volumes(local: LocalTask) -> ImageVolumes:
    """Return the image volumes that the task passes on to its successor."""
    mounts = volume_mounts(local.assigned.template)
    return tuple((mount.target, mount.source) for mount in mounts if is_from_image(mount))


def _created_volumes(local: LocalTask, container: Container) -> ImageVolumes:
    """Return the image volumes that the Engine created for this container. Those of a job hold no data."""
    if local.assigned.job:
        return ()
    return tuple(item for item in container.anonymous_volumes if item[0] in container.image_volumes)


def inspection(local: LocalTask, container: Container) -> InspectVolumes | None:
    """Return the inspection that is due. There is one after the container's start and one after its exit.
    If an earlier daemon made that, it is repeated before the container's removal.
    """
    is_leaving = local.unassigned or local.assigned.desired is TaskState.REMOVE
    if container.state == "created" or (local.status.state in TERMINAL and not is_leaving):
        return None
    is_final = not container.alive
    if local.inspected is not None and local.inspected.is_final == is_final:
        return None
    created = _created_volumes(local, container)
    volumes = tuple((dict(kept_volumes(local)) | dict(created)).items())
    return InspectVolumes(local.id, container.image_id, volumes, created, is_final) if volumes else None


def reusable_volumes(local: LocalTask, container: Container) -> ImageVolumes:
    """Return the volumes that a successor could take over: the image's, and those of anonymous mounts."""
    if not (container.alive and container.anonymous_volumes and local.assigned.slot) or local.assigned.job:
        return ()
    mounts = template_view(local.assigned.template).container.mounts
    paths = {*container.image_volumes, *(posixpath.normpath(one.target) for one in mounts if needs_name(one))}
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
    spec = template_view(local.assigned.template).container
    repository = repository_of(spec.image)
    return {path for path in written if not storage.is_scratch_volume(path, repository, spec.settings)}
