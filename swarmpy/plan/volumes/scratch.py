"""Scratch: the writable mounts for which no task waits. Every other writable mount is data.

A mount is scratch if it is at a standard path, or if its owner has chosen so. The name of an image or a
volume never makes it scratch.
"""

import posixpath
from collections.abc import Collection, Iterator
from operator import attrgetter

from swarmpy.model import databases, storage
from swarmpy.model.choices import SCRATCH
from swarmpy.model.images import repository_of
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Task
from swarmpy.model.specs import ContainerSpec, Mount
from swarmpy.plan.lookup.choices import is_chosen, values
from swarmpy.plan.nodes.status import lacks_only_daemon
from swarmpy.plan.volumes.affinity import sharers
from swarmpy.plan.volumes.mounts import (
    ANONYMOUS_LABEL,
    NamedVolume,
    is_from_image,
    requested_volume,
    task_mounts,
    user_of,
)
from swarmpy.state.cluster_state import ClusterState

# ---- named volumes and bind mounts


def applies_to(state: ClusterState, service: str, container: ContainerSpec, mount: Mount) -> bool:
    """Return whether a named volume or a bind mount of the service with this name is scratch."""
    target = posixpath.normpath(mount.target)
    is_for_logs = target.startswith("/var/log/") and may_hold_logs(container, mount)
    if not mount.may_store_data or not (is_for_logs or is_chosen(state, SCRATCH, service, target)):
        return False
    return not (is_shared(state, mount.source) or state.replicated_named(mount.source))


def may_hold_logs(container: ContainerSpec, mount: Mount) -> bool:
    """Return whether the mount can be a folder with only logs.

    A database's logs never count, because they are part of its data.
    """
    targets = (one.target for one in container.mounts)
    if not mount.may_store_data or storage.needs_own_copies(repository_of(container.image), targets):
        return False
    is_once = [one.source for one in container.mounts].count(mount.source) == 1
    is_folder = mount.type != "bind" or storage.may_be_folder(mount.source)
    return is_once and is_folder and bool(mount.source) and "{{" not in mount.source


def is_shared(state: ClusterState, name: str) -> bool:
    """Return whether several services mount a local volume. Each must then see what the others write."""
    return len({service.id for service, _ in sharers(state.services).get(name, ())}) > 1


def sources(state: ClusterState, task: Task) -> set[str]:
    """Return the names and paths of the task's named volumes and bind mounts that are scratch.

    The task prefers the node that has them, but leaves them behind.
    """
    container = task.view.container
    binds = (mount for mount in container.mounts if mount.type == "bind")
    named = (mount for mount in task_mounts(state, task, task.node_id) if not _is_unnamed(mount))
    scratch, others = set(), set()
    for mount in (*binds, *named):
        if applies_to(state, task.service_name, container, mount):
            scratch.add(posixpath.normpath(mount.source))
        else:
            others.add(posixpath.normpath(mount.source))
    return scratch - others


def folders(state: ClusterState, service: str, container: ContainerSpec) -> list[Mount]:
    """Return the scratch bind mounts that any node creates if it lacks them."""
    binds = (mount for mount in container.mounts if mount.type == "bind" and "{{" not in mount.source)
    return [
        mount
        for mount in binds
        if storage.may_be_folder(mount.source) and not storage.is_beside_system(mount.source)
        if applies_to(state, service, container, mount)
    ]


def last_nodes(state: ClusterState, task: Task) -> set[str]:
    """Return the IDs of the nodes on which the task's slot last wrote to its `sources`."""
    found = set()
    for source in sources(state, task):
        records = state.bind_sources_at(source) if source.startswith("/") else state.volumes_named(source)
        found |= {item.node_id for item in records if user_of(task) in item.users}
    return found


# ---- anonymous volumes, and those of images


def _is_unnamed(mount: Mount) -> bool:
    return is_from_image(mount) or ANONYMOUS_LABEL in requested_volume(mount).labels


def is_scratch_path(state: ClusterState, service: str, path: str) -> bool:
    """Return whether a service's anonymous volume or its image's `VOLUME` at `path` is scratch."""
    path = posixpath.normpath(path)
    return storage.is_scratch_path(path) or is_chosen(state, SCRATCH, service, path)


def is_scratch_volume(state: ClusterState, task: Task, path: str) -> bool:
    """Return whether the task can start without its image's `VOLUME` at `path`: it is scratch, or unwritten.

    The node's last report says whether the volume is unwritten. That report may be stale: a task may write
    while its daemon is away, and a known database may save long after it has accepted the data. In those two
    cases the report counts only if the task has another mount for its data.
    """
    if is_scratch_path(state, task.service_name, path):
        return True
    last = task
    if task.status.state < TaskState.STARTING:
        earlier = (item for item in state.tasks_of(task.service_id) if item.slot_key == task.slot_key)
        started = (item for item in earlier if item.node_id and item.status.state >= TaskState.STARTING)
        last = max(started, key=attrgetter("created_at", "id"), default=task)
    container = task.view.container
    declared = (one for one in container.mounts if _may_be_data(one) and not is_from_image(one))
    is_away = lacks_only_daemon(state.nodes.get(last.node_id))
    may_be_stale = is_away or databases.of_image(repository_of(container.image))
    if may_be_stale and all(is_scratch_path(state, task.service_name, one.target) for one in declared):
        return False
    return path in last.status.empty_volumes


def _may_be_data(mount: Mount) -> bool:
    return mount.may_be_data if mount.type == "bind" else mount.may_store_data


# ---- any volume


def is_dispensable(state: ClusterState, task: Task, volume: NamedVolume) -> bool:
    """Return whether the task can start without one of its volumes."""
    if volume.image_path:
        return is_scratch_volume(state, task, volume.image_path)
    if ANONYMOUS_LABEL not in volume.labels:
        return volume.name in sources(state, task)
    mounts = (one for one in task_mounts(state, task, task.node_id) if one.source == volume.name)
    return any(is_scratch_path(state, task.service_name, one.target) for one in mounts)


def obstacles(state: ClusterState, name: str, paths: Collection[str]) -> Iterator[str]:
    """Say why a service would wait for its mounts although these paths are called scratch."""
    if (service := state.service_named(name)) is None:
        return
    template = service.view.task_template
    tasks = state.tasks_of(service.id)
    specs = (service.requested.view.task_template, template, *(task.view for task in tasks))
    known = {posixpath.normpath(one.target) for spec in specs for one in spec.container.mounts}
    known.update(path for task in tasks for path in task.status.image_volumes)
    others = f", only at {', '.join(sorted(known))}" if known else ""
    for path in sorted(set(paths) - known):
        yield (
            f"service {name} has no mount at {path}{others}, so this covers only files in its containers: if "
            f"the path is wrong, run '{SCRATCH.command(name, path, remove=True)}'"
        )
    for mount in (one for one in template.container.mounts if posixpath.normpath(one.target) in paths):
        if is_shared(state, mount.source) or state.replicated_named(mount.source):
            yield f"volume {mount.source} stays data while it is replicated, or another service mounts it"
        elif mount.type == "bind" and any(
            one.startswith("node.id==") for one in template.placement.constraints
        ):
            yield f"a constraint may still keep {name} with {mount.source}: deploy its stack again"


def losses(state: ClusterState, name: str, paths: Collection[str]) -> Iterator[str]:
    """Say what a known database gives up if these paths are called scratch."""
    if (service := state.service_named(name)) is None:
        return
    container = service.view.task_template.container
    if not (product := databases.of_image(repository_of(container.image))):
        return
    mounted = {path for task in state.tasks_of(service.id) for path in task.status.image_volumes}
    for mount in (one for one in container.mounts if _may_be_data(one)):
        if not (is_shared(state, mount.source) or state.replicated_named(mount.source)):
            mounted.add(posixpath.normpath(mount.target))
    for path in sorted(mounted.intersection(paths)):
        yield (
            f"snapshots now leave out {path} of service {name}, and {product} may start empty on another "
            f"node: unless it is only a cache, run '{SCRATCH.command(name, path, remove=True)}'"
        )


def replaced_paths(state: ClusterState, service: str, container: ContainerSpec) -> list[str]:
    """Return the scratch paths whose choice ends with an update to `container`.

    The choice was made for what was there before. It ends at each path where the update puts a new mount. It
    ends at all paths if the service stops being a plain cache, as with `--appendonly yes`.
    """
    chosen = values(state, SCRATCH, service)
    if not chosen or (old := state.service_named(service)) is None:
        return []
    earlier = old.requested.view.task_template.container
    if _is_plain_cache(earlier) and not _is_plain_cache(container):
        return list(chosen)
    before = {(one.source, one.target) for one in earlier.mounts}
    added = (one for one in container.mounts if one.may_store_data and (one.source, one.target) not in before)
    return sorted({posixpath.normpath(one.target) for one in added}.intersection(chosen))


def _is_plain_cache(container: ContainerSpec) -> bool:
    return databases.is_plain_cache(repository_of(container.image), container.settings)
