"""Warns of a database server whose data is in no mount, and so is lost with each task's container."""

import posixpath
from itertools import pairwise
from pathlib import PurePosixPath

from swarmpy.model import databases, storage
from swarmpy.model.choices import SCRATCH
from swarmpy.model.images import repository_of
from swarmpy.model.labels.volumes import NONE
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.plan.lookup.choices import values
from swarmpy.plan.volumes.affinity import affinity_of
from swarmpy.state.cluster_state import ClusterState


def findings(state: ClusterState, service: Service) -> list[tuple[str, str]]:
    """Return what is wrong and what to do, for a known database whose data is in no volume or mount."""
    tasks = (state.task_map_of(service.id) or {}).values()
    task = next((task for task in tasks if task.desired is task.status.state is TaskState.RUNNING), None)
    if task is None or service.view.is_job or affinity_of(state, service) == NONE:
        return []
    container = task.view.container
    name, directory = databases.default_directory(repository_of(container.image))
    writable = (
        mount for mount in container.mounts if not (mount.read_only or storage.is_scratch_path(mount.target))
    )
    has_folder = any(mount.type != "bind" or not posixpath.splitext(mount.target)[1] for mount in writable)
    if not directory or has_folder or task.status.image_volumes or _saves_nothing(task):
        return []
    if any(map(PurePosixPath(directory).is_relative_to, values(state, SCRATCH, service.name))):
        return []
    if name == "PostgreSQL":
        directory += " (from version 18, /var/lib/postgresql)"
    fix = f"mount a named volume at its data directory, usually {directory}, or a tmpfs if it is only a cache"
    return [(f"{name} has no mount for its data, which is lost whenever its task is replaced", fix)]


def _saves_nothing(task: Task) -> bool:
    """Return whether the command is a client of Redis or Valkey, or turns their persistence off."""
    words = [*task.view.container.command, *task.view.container.args]
    if any("-cli" in word for word in words):
        return True
    return ("--save", "") in pairwise(words) and "yes" not in words
