"""Which of a stack's data a rollback restores if the user names no volumes, and when it refuses.

The rollback and all code that prints its command use this module, so that no printed command is refused.
"""

from collections.abc import Collection, Iterator, Mapping, Set
from dataclasses import dataclass

from swarmpy.model import storage
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import BindSource, Service, Volume
from swarmpy.model.snapshots import is_path
from swarmpy.plan.releases import history
from swarmpy.plan.volumes import folders, uses
from swarmpy.plan.volumes.mounts import node_name, requested_volume
from swarmpy.plan.volumes.saved import Key, data_of, volume_entries
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState


@dataclass(frozen=True, slots=True, kw_only=True)
class Data:
    """A volume or a bind source of a stack."""

    since: int
    """When the stack began to use it (cluster time, ns)."""
    is_written: bool
    """Whether the stack has data in it, so that a rollback is incomplete without it."""
    is_scratch: bool
    others: str
    """The other stacks' services that write to it, as text for a message."""
    has_project: bool
    """Whether it is or contains the folder that the stack was deployed from."""

    @property
    def stays(self) -> str:
        """Why a rollback leaves it as it is, because it is not the stack's data, or ""."""
        if self.is_scratch:
            return "it is scratch"
        return f"only service {self.others} writes to it" if self.others and not self.is_written else ""


def of_stack(state: ClusterState, stack: str, earlier: Set[Key] = frozenset()) -> dict[Key, Data]:
    """Return what the stack mounts, including network storage, and the volumes and folders in `earlier`.

    Those are what an earlier release wrote to.
    """
    return _of_members(state, stack, history.service_names(state, stack), earlier)


def is_whole(state: ClusterState, stack: str, keys: Collection[Key]) -> bool:
    """Return whether these volumes and folders are all of the stack's data."""
    return all(key in keys for key, one in of_stack(state, stack).items() if one.is_written and not one.stays)


def of_service(state: ClusterState, service: Service) -> dict[Key, Data]:
    """Return what one service writes to."""
    found = _of_members(state, history.stack_of(service), {service.name}, frozenset())
    return {key: item for key, item in found.items() if item.is_written and not item.stays}


def _of_members(state: ClusterState, stack: str, members: set[str], earlier: Set[Key]) -> dict[Key, Data]:
    services = list(filter(None, map(state.service_named, sorted(members))))
    mounted = uses.of_services(state, services)
    mounts = (mount for one in services for mount in one.view.task_template.container.mounts)
    declared = {mount.source for mount in mounts if mount.may_store_data}  # for a service without tasks
    scratch = uses.scratch_names(mounted)
    system = {key for key, entry in volume_entries(state).items() if entry.left_out == "system"}
    written = {key for key, own in mounted.items() if any(one.holds_data for _, one in own)} - system
    unread = {key for key in written if any(one.kind in ("bind", "remote") for _, one in mounted[key])}
    projects = {release.project for release in history.releases_of(state, stack)} - {""}
    present = unread.union(data_of(state, members))
    found = {}
    for key in sorted(present | earlier):
        record = _record(state, key)
        path = folder_of(state, key)
        times = (state.services[task.service_id].created_at for task, _ in mounted.get(key, ()))
        found[key] = Data(
            since=_first_use(state, record) if record else min(times, default=0),
            is_written=key in written or (key not in mounted and key[0] in declared),
            is_scratch=key[0] in scratch and not any(map(_is_empty, mounted.get(key, ()))),
            others=listed(_other_writers(state, stack, key, record, path)),
            has_project=bool(path) and any(f"{one}/".startswith(f"{path}/") for one in projects),
        )
    return found


def obstacle(
    state: ClusterState, data: Mapping[Key, Data], stored: Set[Key], began_at: int, *, is_undo: bool = False
) -> str:
    """Return why not all of the data can be restored, or "".

    `stored` has the volumes in the snapshot before the release, which began at `began_at`. With `is_undo`,
    they are the volumes that an earlier rollback replaced, which may have been only some of the stack's.
    """
    for key, item in data.items():
        what = f"{storage.noun_of(key[0])} {key[0]} of node {node_name(state, key[1])}"
        if key not in stored:
            if item.is_written and item.since < began_at and not is_undo:
                return f"the snapshot lacks {what}"
        elif (volume := state.volume_on(*key)) and volume.kept_for and volume.left_by and not volume.users:
            return f"service {volume.kept_for.service} has a new volume in place of {what}"
        elif item.others and not item.stays:
            return f"service {item.others} of another stack writes to {what} too"
        elif item.has_project and not item.stays and not is_undo:
            return f"{what} holds the project's own checkout"
    return ""


def why_not_undoable(state: ClusterState, stack: str, stored: Set[Key], began_at: int) -> str:
    """Return why a rollback that names no volumes would refuse to undo a release, or "".

    The arguments are as for `obstacle`.
    """
    data = of_stack(state, stack, stored)
    if reason := obstacle(state, data, stored, began_at):
        return reason
    return "the snapshot has none of its data" if all(data[key].stays for key in stored) else ""


def folder_of(state: ClusterState, key: Key) -> str:
    """Return the host folder that has the files of a bind source or of a volume with `o: bind`, or ""."""
    if is_path(key[0]):
        return key[0]
    volume = state.volume_on(*key)
    return folders.path_of(volume) if volume else ""


def _is_empty(use: uses.Use) -> bool:
    """Return whether an image's volume counts as scratch only because it is empty.

    The release may have emptied it, so a rollback must still restore it.
    """
    return use.mount.target in use.task.status.empty_volumes


def _record(state: ClusterState, key: Key) -> Volume | BindSource | None:
    if is_path(key[0]):
        return next((one for one in state.bind_sources_at(key[0]) if one.node_id == key[1]), None)
    return state.volume_on(*key)


def _first_use(state: ClusterState, record: Volume | BindSource) -> int:
    copies = state.volumes_named(record.name) if isinstance(record, Volume) else []
    return min([record.created_at, *(one.created_at for one in copies if one.moved_to == record.node_id)])


def _other_writers(
    state: ClusterState, stack: str, key: Key, record: Volume | BindSource | None, path: str
) -> set[str]:
    """Return the other stacks' services that write to the volume, or to any part of its folder."""
    name, node_id = key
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
