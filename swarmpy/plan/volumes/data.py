"""Classification of a task's mounts: which hold data, where it is, and who else writes to it.

What a task has written to a mount is data, whoever declared the mount. Planners that differ on purpose choose
among the properties of `Storage`:

- `holds_data`: the task must not start without it. scratch.py has the exceptions, for which waiting would
  only cost availability.
- `is_written`: the task may change files there, scratch files too. This decides where caution costs little.
- `is_reused`: the slot's next task writes to the same files, so the two must not overlap unasked.
"""

import posixpath
from dataclasses import dataclass
from functools import lru_cache
from typing import Literal

from swarmpy.model import databases, storage
from swarmpy.model.images import repository_of
from swarmpy.model.labels.volumes import SHARED
from swarmpy.model.objects import Service, Task
from swarmpy.model.specs import Mount, template_view
from swarmpy.plan.volumes import scratch
from swarmpy.plan.volumes.affinity import (
    affinity_of,
    contested_volumes,
    has_one_replica,
    protects_data,
    stays_local,
    unshared_names,
)
from swarmpy.plan.volumes.mounts import (
    ANONYMOUS_LABEL,
    is_disposable,
    is_local,
    requested_volume,
    task_mounts,
    user_of,
)
from swarmpy.state.cluster_state import ClusterState

Kind = Literal["volume", "anonymous", "image", "bind", "remote"]
"""The kinds of storage.

A named volume, an anonymous volume, an image's `VOLUME` and a bind mount are on the task's node. "remote" is
a volume or path on a network file system, or a plugin's volume.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Storage:
    """A mount whose files outlast the task's process, so not a tmpfs."""

    kind: Kind
    source: str
    """The volume's name or the node's path, or "" if each task gets a new volume."""
    target: str
    is_written: bool
    is_scratch: bool = False
    """Whether a task can do without its files, or they belong to the node and not to the task."""
    is_only_writer: bool = False
    """Whether no other replica writes to it. `other_users` has the other services."""

    @property
    def holds_data(self) -> bool:
        """Whether the task must not start without it."""
        return self.is_written and not self.is_scratch

    @property
    def is_reused(self) -> bool:
        """Whether the slot's next task writes to the same files."""
        return self.is_written and bool(self.source)

    @property
    def is_path(self) -> bool:
        """Whether it is a bind mount, also one of a network file system."""
        return self.source.startswith("/")

    @property
    def is_local_volume(self) -> bool:
        """Whether it is a volume on the node that later tasks mount too, and that a move takes along."""
        return self.kind not in ("bind", "remote") and bool(self.source)


def classify(state: ClusterState, task: Task, service: Service | None = None) -> list[Storage]:
    """Return the task's mounts, and the volumes of its image that its node has reported. The task need not be
    stored or placed. `service` is for a spec that is not stored yet.
    """
    mounts = task.view.container.mounts
    if not mounts and not task.status.image_volumes:
        return []
    service = service or state.services.get(task.source_id)
    named = {mount.target: mount for mount in task_mounts(state, task, task.node_id, service)}
    is_alone = service is not None and has_one_replica(service)
    found = []
    for mount in mounts:
        if mount.type == "bind":
            found.append(_bind(state, service, task, mount))
        elif (
            mount.type != "tmpfs" and requested_volume(mount).options.get("type") not in storage.MEMORY_TYPES
        ):
            found.append(_volume(state, service, task, mount, named.get(mount.target)))
    targets = {posixpath.normpath(mount.target) for mount in mounts}
    for path in task.status.image_volumes:
        if path not in targets:
            is_scratch = scratch.is_scratch_volume(state, task, path)
            found.append(
                Storage(
                    kind="image",
                    source="",
                    target=path,
                    is_written=True,
                    is_scratch=is_scratch,
                    is_only_writer=is_alone,
                )
            )
    return found


def _volume(
    state: ClusterState, service: Service | None, task: Task, mount: Mount, expanded: Mount | None
) -> Storage:
    """Classify a volume mount. `expanded` is None if no later task gets the same volume."""
    volume = requested_volume(expanded or mount)
    kind: Kind = "volume"
    if expanded is not None:
        is_scratch = scratch.is_dispensable(state, task, volume)
    else:  # a name with the task's ID says that no later task needs it
        is_scratch = (
            bool(mount.source)
            or is_disposable(mount)
            or scratch.is_scratch_path(state, task.service_name, mount.target)
        )
    if not stays_local(state, volume):
        kind = "remote"
    elif volume.image_path:
        kind = "image"
    elif expanded is None or ANONYMOUS_LABEL in volume.labels:
        kind = "anonymous"
    if service is None or (kind == "remote" and isinstance(task.slot_key, str)):
        is_alone = False
    elif expanded is None:
        is_alone = has_one_replica(service)
    else:
        is_alone = bool(unshared_names(state, service, task, {volume.name}))
    return Storage(
        kind=kind,
        source=volume.name if expanded else "",
        target=mount.target,
        is_written=volume.writable,
        is_scratch=is_scratch,
        is_only_writer=volume.writable and is_alone,
    )


def _bind(state: ClusterState, service: Service | None, task: Task, mount: Mount) -> Storage:
    path = posixpath.normpath(mount.source)
    records = state.bind_sources_at(path)
    own = [item for item in records if user_of(task) in item.users]
    contents = {item.content for item in own or records}
    is_alone = service is not None and has_one_replica(service) and affinity_of(state, service) != SHARED
    return Storage(
        kind="remote" if "network" in contents else "bind",
        source=path,
        target=mount.target,
        is_written=mount.may_store_data,
        is_scratch=not mount.may_be_data or "special" in contents or path in scratch.sources(state, task),
        is_only_writer=mount.may_store_data and is_alone,
    )


@lru_cache(maxsize=20_000)
def bound_paths(template: str) -> tuple[str, ...]:
    """Return the bind sources of a task template (JSON) for which `may_be_data` holds."""
    mounts = (mount for mount in template_view(template).container.mounts if mount.type == "bind")
    return tuple(sorted({posixpath.normpath(mount.source) for mount in mounts if mount.may_be_data}))


def needs_name(mount: Mount) -> bool:
    """Return whether the mount is an anonymous volume in which a task can store data on its node."""
    is_anonymous = mount.type in ("", "volume") and not mount.source and not is_disposable(mount)
    return is_anonymous and not mount.read_only and is_local(requested_volume(mount))


def is_database(task: Task) -> bool:
    """Return whether the task's image is a known database."""
    return bool(databases.of_image(repository_of(task.view.container.image)))


def other_users(state: ClusterState, task: Task, item: Storage) -> list[tuple[Service, bool]]:
    """Return the other services that mount the same source, each with whether it can write there."""
    found = []
    for service in state.services:
        mounts = service.view.task_template.container.mounts
        same = [mount for mount in mounts if posixpath.normpath(mount.source) == item.source]
        if same and service.id != task.service_id:
            found.append((service, any(mount.may_store_data for mount in same)))
    return found


def guarded(state: ClusterState, service: Service | None, task: Task) -> list[Storage]:
    """Return the bind mounts and remote volumes on which the task may start only after its predecessor has
    stopped. `affinity.exclusive_volumes` has the local volumes.
    """
    if task.job or not protects_data(state, service):
        return []
    own = (item for item in classify(state, task, service) if item.is_only_writer and item.holds_data)
    return [item for item in own if item.source and not item.is_local_volume]


def contested(state: ClusterState, service: Service, old: Task, new: Task) -> set[str]:
    """Return the sources that `old` writes to, and that `new` must have to itself."""
    sources = contested_volumes(state, service, old, new)
    if new.view.container.mounts:
        written = {item.source for item in classify(state, old) if item.is_written}
        sources |= written.intersection(item.source for item in guarded(state, service, new))
    return sources
