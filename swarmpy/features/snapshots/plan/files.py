"""Where a path in a task is in the snapshots, and who may read it there."""

import posixpath
from dataclasses import dataclass
from pathlib import PurePosixPath

from swarmpy.features.snapshots.plan.owners import OTHERS_DATA, Access
from swarmpy.model.errors import InvalidArgument, PermissionDenied, Unavailable
from swarmpy.model.objects import Task, Volume
from swarmpy.model.snapshots import DATA_DIRECTORY, SavedVolume, is_path
from swarmpy.plan.access.commands import check_volume
from swarmpy.plan.access.roles import EXEC, actions_of
from swarmpy.plan.access.specs import check_task_access
from swarmpy.plan.lookup import task_targets
from swarmpy.plan.volumes.data import classify
from swarmpy.plan.volumes.mounts import new_volume, record_of
from swarmpy.state.cluster_state import ClusterState


@dataclass(frozen=True, slots=True)
class Place:
    """A task's `path` is `stored_path` in the snapshots of `volume`, which may stand for a bind source."""

    task: Task
    path: str
    volume: Volume
    stored_path: str


def task_of(state: ClusterState, reference: str) -> Task:
    """Return the task that `cp` would reach, or the last of a service that is down. Raises ClusterError."""
    try:
        return task_targets.resolve(state, reference)
    except Unavailable:
        service = state.service_named(reference)
        tasks = [task for task in state.tasks_of(service.id) if task.node_id] if service else []
        if not tasks:
            raise
        return min(tasks, key=lambda task: (task.slot, -task.created_at))


def locate(state: ClusterState, access: Access, task: Task, path: str) -> Place:
    """Find the mount that has the path. Raises ClusterError."""
    if not path or "\0" in path:
        raise InvalidArgument("the path is empty or invalid: name a file or a directory")
    wanted = _absolute(path)
    stored = {_absolute(one.target): one.source for one in classify(state, task) if one.source}
    mounts = {_absolute(one.target): one for one in task.view.container.mounts}
    target = next((one for one in (wanted, *wanted.parents) if one in mounts), None)
    if target is None or target not in stored:
        raise InvalidArgument(
            f"{wanted} is in no volume of service {task.service_name}, so no snapshot has it: choose a path "
            f"in {', '.join(sorted(map(str, stored))) or 'a service that has one'}"
        )
    name, options = stored[target], mounts[target].volume_options
    if (user := access.user) is not None and not is_path(name):
        check_volume(state, user, name)
    elif user is not None:
        if EXEC not in actions_of(user):
            raise PermissionDenied(f"{wanted} is in a bind mount, so reading it needs the grant exec")
        check_task_access(state, user, task)
    subpath = _absolute(options.subpath if options else "").relative_to("/")
    volume = record_of(state, name, task.node_id) or new_volume(state, name, task.node_id)
    inner = PurePosixPath("/", DATA_DIRECTORY, subpath, wanted.relative_to(target))
    return Place(task, str(wanted), volume, str(inner))


def _absolute(path: str) -> PurePosixPath:
    """Resolve `..` by the text alone, so that nothing leads above the root."""
    return PurePosixPath(posixpath.normpath(f"/{path.lstrip('/')}"))


def check_readable(state: ClusterState, access: Access, place: Place, entry: SavedVolume) -> None:
    """Raise PermissionDenied unless the user may read this entry of the place's volume."""
    name = place.volume.name
    if access.user is None or access.allows_entry(entry):
        return
    # Another stack may have used the folder earlier.
    service = state.services.get(place.task.source_id)
    was_user = any(user.service == place.task.service_name for user in entry.users)
    if is_path(name) and was_user and service is not None and service.created_at <= entry.taken_at:
        return
    raise PermissionDenied(f"volume {name} was not your stack's at that time. {OTHERS_DATA}")
