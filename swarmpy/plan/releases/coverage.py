"""Which of a stack's data a rollback returns unless the user names the volumes, and when it refuses.

The rollback and everything that prints its command ask here, so that no printed command is refused.
"""

import posixpath
from collections import defaultdict
from collections.abc import Iterator, Mapping, Set
from dataclasses import dataclass

from swarmpy.model import databases, storage
from swarmpy.model.images import repository_of
from swarmpy.model.labels.snapshots import is_excluded, matches
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import BindSource, Service, Task, Volume
from swarmpy.model.snapshots import is_path
from swarmpy.model.storage import noun_of
from swarmpy.plan.releases import history
from swarmpy.plan.volumes import folders
from swarmpy.plan.volumes.data import Storage, classify, is_database
from swarmpy.plan.volumes.mounts import node_name, requested_volume, task_volumes
from swarmpy.plan.volumes.saved import Key, data_of, volume_entries
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState

_SIDE_NAMES = frozenset({"backup", "backups", "log", "logs", "socket", "sockets"})
_SETTINGS = ("/etc", databases.INITIAL_SCRIPTS)

_Use = tuple[Task, Storage]


@dataclass(frozen=True, slots=True, kw_only=True)
class Data:
    """A volume or a bind source that a stack writes to."""

    since: int
    """When the stack began to use it (cluster time, ns)."""
    is_database: bool
    is_optional: bool
    """Whether a rollback can do without it, unless it is a database: it has logs, or is in no snapshot."""
    is_shared: bool
    """Whether another stack writes to it."""
    stays: str
    """Why it goes back only if it is named, or ""."""


def of_stack(state: ClusterState, stack: str) -> dict[Key, Data]:
    """Return the stack's data on its nodes, and its databases on storage that snapshots never read."""
    members = history.service_names(state, stack)
    uses = defaultdict[Key, list[_Use]](list)
    for service in filter(None, map(state.service_named, sorted(members))):
        for task in (one for one in state.tasks_of(service.id) if one.node_id):
            for item in (one for one in classify(state, task) if one.source):
                uses[item.source, task.node_id].append((task, item))
    keys = set(data_of(state, members))
    for key, found in uses.items():
        if any(task.desired <= TaskState.RUNNING and _is_database(state, task, one) for task, one in found):
            keys.add(key)
    retired = {key for key, entry in volume_entries(state).items() if entry.retired}
    return {
        key: _describe(state, stack, key, uses[key], keys, is_retired=key in retired) for key in sorted(keys)
    }


def of_unused(state: ClusterState, stack: str, key: Key) -> Data:
    """Describe a volume or a bind source that an earlier release of the stack wrote to."""
    return _describe(state, stack, key, [], set(), is_retired=True)


def obstacle(state: ClusterState, data: Mapping[Key, Data], stored: Set[Key], began_at: int) -> str:
    """Return why a rollback would leave the data of two times, or "".

    `stored` has the volumes of the snapshot before the release, which began at `began_at`.
    """
    for key, item in data.items():
        where = f"{key[0]} of node {node_name(state, key[1])}"
        if item.since >= began_at and key not in stored:
            continue
        if item.is_database and item.stays and key in stored:
            return f"{where} holds a database, and goes back only if it is named, because {item.stays}"
        if key not in stored and (item.is_database or not (item.is_optional or item.stays)):
            return f"the snapshot lacks {'the database in' if item.is_database else noun_of(key[0])} {where}"
    return ""


def why_not_undoable(state: ClusterState, stack: str, stored: Set[Key], began_at: int) -> str:
    """Return why the command without names would refuse to undo such a release, or ""."""
    data = of_stack(state, stack)
    if reason := obstacle(state, data, stored, began_at):
        return reason
    if all((data.get(key) or of_unused(state, stack, key)).stays for key in stored):
        return "no volume goes back unless it is named" if stored else "the snapshot has none of its volumes"
    return ""


def _describe(
    state: ClusterState, stack: str, key: Key, uses: list[_Use], keys: Set[Key], *, is_retired: bool
) -> Data:
    name, node_id = key
    record = _record(state, key)
    path = folders.path_of(record) if record else ""
    inner = [other for other, node in keys if node == node_id and path and other.startswith(f"{path}/")]
    found = record.folder.databases if record and record.folder else ()
    has_database = any(not storage.overlaps(one, inner) or one == path for one in found)
    has_database = has_database or any(_is_database(state, task, item) for task, item in uses)
    is_minor = bool(uses) and all(_is_minor(item) for _, item in uses)
    stays = ""
    if others := _other_writers(state, stack, key, record):
        stays = f"service {listed(others)} writes to it too"
    elif record is None and is_path(name):
        stays = "it is a bind mount that snapshots do not follow"
    elif record is not None and path:
        stays = _why_folder_stays(state, stack, record, uses, has_database=has_database and not is_minor)
    services = filter(None, (state.services.get(task.service_id) for task, _ in uses))
    return Data(
        since=_first_use(state, record) if record else min((one.created_at for one in services), default=0),
        is_database=has_database and not is_minor,
        is_optional=is_minor or is_retired or _is_excluded(state, name, uses),
        is_shared=bool(others),
        stays=stays,
    )


def _record(state: ClusterState, key: Key) -> Volume | BindSource | None:
    if is_path(key[0]):
        return next((one for one in state.bind_sources_at(key[0]) if one.node_id == key[1]), None)
    return state.volume_on(*key)


def _first_use(state: ClusterState, record: Volume | BindSource) -> int:
    copies = state.volumes_named(record.name) if isinstance(record, Volume) else []
    return min([record.created_at, *(one.created_at for one in copies if one.moved_to == record.node_id)])


def _is_minor(item: Storage) -> bool:
    """Return whether the mount is for logs, sockets, temporary files or backups."""
    names = {posixpath.basename(posixpath.normpath(path)) for path in (item.source, item.target)}
    is_scratch = not item.holds_data or storage.is_scratch_path(item.target)
    return is_scratch or not _SIDE_NAMES.isdisjoint(names)


def _is_database(state: ClusterState, task: Task, item: Storage) -> bool:
    """Return whether the mount has a database's usual path, or is a known database's only one for data."""
    if _is_minor(item) or _has_settings(item):
        return False
    if storage.is_data_directory(item.target):
        return True
    if not is_database(task):
        return False
    others = (one for one in classify(state, task) if one.source and one != item)
    return all(_is_minor(one) or _has_settings(one) for one in others)


def _has_settings(item: Storage) -> bool:
    return storage.overlaps(item.target, _SETTINGS) and item.target != "/"


def _is_excluded(state: ClusterState, name: str, uses: list[_Use]) -> bool:
    settings = state.cluster.snapshots if state.cluster else None
    if settings is not None and matches(name, settings.exclude):
        return True
    mounted = (task_volumes(state, task, task.node_id).get(name) for task, _ in uses)
    return any(is_excluded(volume.labels) for volume in mounted if volume)


def _why_folder_stays(
    state: ClusterState, stack: str, record: Volume | BindSource, uses: list[_Use], *, has_database: bool
) -> str:
    if record.folder is not None and record.folder.has_code:
        return "it has source code"
    if has_database:
        return ""
    if uses and all(_is_minor(item) or _has_settings(item) for _, item in uses):
        return "it is a folder for logs, sockets, settings or backups"
    if isinstance(record, Volume) or any(_is_store(task) for task, _ in uses):
        return ""
    if any(record.path in release.project_folders for release in history.releases_of(state, stack)):
        return ""
    return "it is a bind mount outside the project, and holds no database"


def _is_store(task: Task) -> bool:
    return storage.needs_own_copies(repository_of(task.view.container.image), ())


def _other_writers(state: ClusterState, stack: str, key: Key, record: Volume | BindSource | None) -> set[str]:
    """Return the other stacks' services that write to the volume, or to any part of its folder."""
    name, node_id = key
    path = folders.path_of(record) if record else ""
    users = {user.service for user in record.users} if record else set()
    if path:
        users.update(
            task.service_name for task in state.tasks_on(node_id) if task.desired <= TaskState.RUNNING
        )
    found = set()
    for service in filter(None, map(state.service_named, users)):
        mounts = [one for one in service.view.task_template.container.mounts if one.source == name]
        is_user = record is not None and any(user.service == service.name for user in record.users)
        writes = is_user and not (mounts and all(one.read_only for one in mounts))
        if history.stack_of(service) != stack and (
            writes or (path and storage.reaches(_written(service), path))
        ):
            found.add(service.name)
    return found


def _written(service: Service) -> Iterator[str]:
    """Yield the host paths that the service mounts read-write."""
    for mount in (one for one in service.view.task_template.container.mounts if not one.read_only):
        if mount.type == "bind":
            yield mount.source
        elif path := storage.bound_path(requested_volume(mount).options):
            yield path
