"""The named volumes that a task mounts, and whether their data is local to a node."""

import posixpath
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import chain

from swarmpy.gotemplate.errors import TemplateError
from swarmpy.model import storage
from swarmpy.model.ids import ID_LENGTH, volume_id
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.volumes import BORROWED_LABEL, DISPOSABLE_LABEL, IMAGE_PATH_LABEL
from swarmpy.model.lifecycle import TaskState, holds_resources
from swarmpy.model.objects import NodeDescription, Service, Task, Volume, VolumeUser
from swarmpy.model.specs import ContainerSpec, Mount, service_view, template_view
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.template import NodeContext, TemplateContext, expand_container
from swarmpy.state.cluster_state import ClusterState

ANONYMOUS_LABEL = "io.swarmpy.anonymous"
"""Volume label: swarmpy generated the name for an anonymous volume; see anonymous.py."""


@dataclass(frozen=True, slots=True)
class NamedVolume:
    """A named volume as a mount asks for it."""

    name: str
    driver: str
    options: Mapping[str, str]
    writable: bool = True
    in_stack: bool = False
    """Whether a stack file defines it. A stack's other volumes are external."""
    labels: Mapping[str, str] = field(default_factory=dict, compare=False)

    @property
    def image_path(self) -> str:
        """The volume's path in the container if only the image declares it, or else ""."""
        return self.labels.get(IMAGE_PATH_LABEL, "")


def is_local(volume: NamedVolume | Volume) -> bool:
    """Return whether the volume keeps its data on the node, in the Engine's directory, a bound one or a
    block device.
    """
    return storage.is_node_local(volume.driver, volume.options)


@lru_cache(maxsize=20_000)
def volume_mounts(template: str) -> tuple[Mount, ...]:
    """Return the mounts of named volumes in a task template (JSON), with their templates unexpanded."""
    mounts = template_view(template).container.mounts
    return tuple(mount for mount in mounts if mount.type in ("", "volume") and mount.source)


def requested_volume(mount: Mount) -> NamedVolume:
    """Return the volume that a mount asks for."""
    config = mount.volume_options.driver_config if mount.volume_options else None
    driver = config.name.removesuffix(":latest") if config else ""
    labels = mount.volume_options.labels if mount.volume_options else {}
    in_stack = NAMESPACE_LABEL in labels or ANONYMOUS_LABEL in labels or IMAGE_PATH_LABEL in labels
    options = config.options if config else {}
    return NamedVolume(mount.source, driver or "local", options, not mount.read_only, in_stack, labels)


def is_from_image(mount: Mount) -> bool:
    """Return whether the mount was added to a task for a volume that only the image declares."""
    return mount.volume_options is not None and IMAGE_PATH_LABEL in mount.volume_options.labels


def lender_of(mount: Mount) -> str:
    """Return the service from which a task has borrowed the mount, or ""."""
    return mount.volume_options.labels.get(BORROWED_LABEL, "") if mount.volume_options else ""


def is_disposable(mount: Mount) -> bool:
    """Return whether the mount is an anonymous volume that is declared to hold no data."""
    return not mount.source and DISPOSABLE_LABEL in requested_volume(mount).labels


def is_plain(volume: NamedVolume | Volume) -> bool:
    """Return whether the volume is what the Engine creates when a mount gives only a name."""
    return volume.driver == "local" and not volume.options


def is_external(service: Service | None, volume: NamedVolume) -> bool:
    """Return whether the service's stack file says that the volume exists already."""
    return service is not None and NAMESPACE_LABEL in service.view.labels and not volume.in_stack


def task_volumes(
    state: ClusterState, task: Task, node_id: str, service: Service | None = None
) -> dict[str, NamedVolume]:
    """Return the named volumes that the task mounts on a node, by name. A name that contains the task's ID
    is omitted like an anonymous volume, because no later task mounts it. `service` is for a spec that is not
    stored yet.
    """
    writable_last = sorted(task_mounts(state, task, node_id, service), key=lambda mount: not mount.read_only)
    return {mount.source: requested_volume(mount) for mount in writable_last if mount.source}


def task_mounts(
    state: ClusterState, task: Task, node_id: str, service: Service | None = None
) -> tuple[Mount, ...]:
    """Return the mounts of `task_volumes`, with their templates expanded."""
    mounts = volume_mounts(task.template)
    if not mounts or "{{" not in task.template:
        return mounts
    service = service or state.services.get(task.source_id)
    node = state.nodes.get(node_id)
    about = node.description if node else NodeDescription(hostname=node_name(state, node_id))
    return _expanded_mounts(
        task.template,
        (task.service_id, task.service_name),
        service.spec if service else "{}",
        str(task.slot or node_id),
        NodeContext(node_id, about.hostname, about.os or "linux", about.architecture),
    )


@lru_cache(maxsize=20_000)
def _expanded_mounts(
    template: str, service: tuple[str, str], spec: str, slot: str, node: NodeContext
) -> tuple[Mount, ...]:
    """Return the mounts whose names are the same for every task of the slot. `service` is (ID, name)."""
    service_id, name = service
    labels = service_view(spec).labels
    contexts = (
        TemplateContext(service_id, name, task_id, f"{name}.{slot}.{task_id}", slot, node, labels)
        for task_id in ("a" * ID_LENGTH, "b" * ID_LENGTH)
    )
    container = ContainerSpec(mounts=volume_mounts(template))
    try:
        first, second = (expand_container(container, context).mounts for context in contexts)
    except TemplateError:
        return ()  # the task fails without creating a container
    return tuple(one for one, other in zip(first, second, strict=True) if one.source == other.source)


def user_of(task: Task) -> VolumeUser:
    """Return the task's slot, as volumes record it."""
    slot_key = task.slot_key
    return VolumeUser(task.service_name, slot_key if isinstance(slot_key, int) else 0)


def mounts_volume(state: ClusterState, task: Task, volume: Volume) -> bool:
    """Return whether the task would mount the volume if it ran on the volume's node."""
    return mounts_name(state, task, volume.name, volume.node_id)


def mounts_name(state: ClusterState, task: Task, name: str, node_id: str) -> bool:
    """Return whether the task would mount `name` on the node. A restore names a bind source by its path."""
    if not name.startswith("/"):
        return name in [mount.source for mount in task_mounts(state, task, node_id)]
    return storage.reaches((one.source for one in task.view.container.mounts if one.type == "bind"), name)


def tasks_using(state: ClusterState, name: str, node_id: str) -> list[Task]:
    """Return the node's tasks that mount the volume and have not terminated, sorted by ID."""
    return [
        task
        for task in state.tasks_on(node_id)
        if holds_resources(task.status.state) and mounts_name(state, task, name, node_id)
    ]


def stopping_users(state: ClusterState, name: str) -> list[Task]:
    """Return the tasks that use a volume of this name and are being stopped by a node that is up."""
    nodes = (state.nodes.get(volume.node_id) for volume in state.volumes_named(name))
    users = (
        task for node in nodes if node and is_reachable(node) for task in tasks_using(state, name, node.id)
    )
    return [task for task in users if _is_stopping(state, task)]


def _is_stopping(state: ClusterState, task: Task) -> bool:
    return task.desired > TaskState.RUNNING or task.source_id not in state.services


def in_use_advice(state: ClusterState, task: Task) -> str:
    """Return what frees a volume that the task uses."""
    if _is_stopping(state, task):
        return "it is still stopping, so try again when it has ended"
    return "remove the service or its mount first"


def is_quiesced(state: ClusterState, name: str, node_id: str) -> bool:
    """Return whether every task that mounts the node's volume has terminated."""
    return not tasks_using(state, name, node_id)


def node_name(state: ClusterState, node_id: str) -> str:
    """Return a node's hostname. The hostname of a removed node is known only from the records of its data."""
    if (node := state.nodes.get(node_id)) is not None:
        return node.hostname
    names = (item.node_name for item in state.bind_sources.rows.values() if item.node_id == node_id)
    return next(chain((volume.node_name for volume in state.volumes_on(node_id)), names), node_id)


def new_volume(state: ClusterState, name: str, node_id: str) -> Volume:
    """Return a new record of a plain local volume, which has no users.

    If `name` is a path, the record stands for that bind source and has its users.
    """
    users = next((item.users for item in state.bind_sources_at(name) if item.node_id == node_id), ())
    if name.startswith("/") and not users:  # jobs, global services and tasks that were never healthy
        writers = {user_of(task) for task in state.tasks_on(node_id) if _writes_to(task, name)}
        gone = {user for item in state.bind_sources_at(name) for user in item.users if user.slot}
        users = tuple(sorted(writers - gone))
    key = volume_id(name, node_id)
    return Volume(id=key, name=name, node_id=node_id, node_name=node_name(state, node_id), users=users)


def has_started(task: Task) -> bool:
    """Return whether the task has had a container, healthy or not."""
    return bool(task.status.container_id) or TaskState.STARTING <= task.status.state <= TaskState.COMPLETE


def _writes_to(task: Task, path: str) -> bool:
    sources = (posixpath.normpath(one.source) for one in task.view.container.mounts if one.may_store_data)
    return has_started(task) and not task.one_off and path in sources


def record_of(state: ClusterState, name: str, node_id: str) -> Volume | None:
    """Return a volume's record.

    For a bind source, return a record that stands for it in snapshots and restores.
    """
    record = state.volume_on(name, node_id)
    return new_volume(state, name, node_id) if record is None and name.startswith("/") else record


def has_data(volume: Volume) -> bool:
    """Return whether the copy is a current one, and was not merely created for a reader."""
    return (bool(volume.users) and not volume.unwritten) or volume.unclaimed or volume.found


def is_moving(volume: Volume | None) -> bool:
    """Return whether the volume has a move that runs, is queued or will be tried again."""
    move = volume.move if volume is not None else None
    return move is not None and not (move.requested and move.phase == "failed")


def moving_volume(state: ClusterState, task: Task) -> Volume | None:
    """Return a volume of the task that is being moved off its node."""
    moving = (item for item in state.moving_volumes() if item.node_id == task.node_id and is_moving(item))
    return next((item for item in moving if mounts_volume(state, task, item)), None)
