"""Warnings about databases that are in no mount, and so are lost with each task's container."""

import posixpath
import shlex
from collections.abc import Iterable
from itertools import pairwise
from operator import attrgetter

from swarmpy.model import databases
from swarmpy.model.images import repository_of
from swarmpy.model.labels.volumes import NONE
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.plan.volumes.affinity import affinity_of
from swarmpy.state.cluster_state import ClusterState

Finding = tuple[str, str]
"""What is wrong with a service, and what to do about it."""


def findings(state: ClusterState, service: Service) -> list[Finding]:
    """Return what the service's tasks have shown so far."""
    if service.view.is_job:
        return []
    tasks = (state.task_map_of(service.id) or {}).values()
    found = []
    running = next((task for task in tasks if task.desired is task.status.state is TaskState.RUNNING), None)
    if running is not None and affinity_of(state, service) != NONE and (server := _server(running)):
        found.append(server)
    stopped = (task for task in tasks if task.status.state is TaskState.SHUTDOWN and task.slot <= 1)
    last = max((task for task in stopped if task.ran_for), key=attrgetter("created_at", "id"), default=None)
    if last is not None and (paths := _still_unmounted(service, last.status.layer_databases)):
        found.append(sqlite(service, last, paths))
    return found


def _server(task: Task) -> Finding | None:
    """Describe a database server whose image declares no volume, and that was given no mount for its data."""
    container = task.view.container
    name, directory = databases.default_directory(repository_of(container.image))
    writable = (mount for mount in container.mounts if not mount.read_only)
    has_folder = any(mount.type != "bind" or not posixpath.splitext(mount.target)[1] for mount in writable)
    if not directory or has_folder or task.status.image_volumes or _saves_nothing(task):
        return None
    return (
        f"{name} has no mount for its data, which is lost whenever its task is replaced",
        f"mount a named volume at its data directory, usually {directory}, or a tmpfs if it is only a cache",
    )


def _saves_nothing(task: Task) -> bool:
    """Return whether the command is a client of Redis or Valkey, or turns their persistence off."""
    words = [*task.view.container.command, *task.view.container.args]
    if any("-cli" in word for word in words):
        return True
    return ("--save", "") in pairwise(words) and "yes" not in words


def sqlite(service: Service, task: Task, paths: Iterable[str]) -> Finding:
    """Describe SQLite databases in the container of a task that `service` replaces."""
    path, *others = sorted(paths)
    folder = posixpath.dirname(path)
    named = f"{path} and {len(others)} more" if others else path
    detail = f"new tasks start without the SQLite database {named}, which is in no mount of the old task"
    source = shlex.quote(f"{task.name}:{path if folder == '/' else folder}")
    fetch = f"'swarmpy cp {source} DIRECTORY' fetches it from the old container"
    if not _still_unmounted(service, [path]):
        return detail, fetch
    keep = f"add the mount VOLUME:{folder} to keep it, or move it to another volume if that folder has code"
    if folder == "/":
        keep = "move it to a folder on a volume to keep it"
    return detail, f"{keep}; {fetch}"


def _still_unmounted(service: Service, paths: Iterable[str]) -> list[str]:
    mounts = service.view.task_template.container.mounts
    trees = tuple(f"{posixpath.normpath(mount.target)}/" for mount in mounts)
    return [path for path in paths if not f"{path}/".startswith(trees)]
