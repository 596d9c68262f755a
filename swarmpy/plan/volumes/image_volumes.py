"""Warnings about data in volumes that only an image declares (`VOLUME`). Each task gets new, empty ones."""

from __future__ import annotations

import posixpath
from collections.abc import Iterable

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.state.snapshot import ClusterState


def running_with_image_volumes(state: ClusterState, service: Service) -> list[Task]:
    """Return the service's running tasks that have such volumes. A job is not expected to keep data."""
    tasks = () if service.view.is_job else (state.task_map_of(service.id) or {}).values()
    return [task for task in tasks if task.status.image_volumes and task.status.state is TaskState.RUNNING]


def deployment_warnings(state: ClusterState, service: Service) -> list[str]:
    """Return a warning if tasks of the service's current spec keep data in such volumes."""
    running = running_with_image_volumes(state, service)
    paths = _paths(task for task in running if task.spec_version == service.spec_version)
    if not paths:
        return []
    return [
        f"service {service.name} loses the data in {', '.join(paths)} whenever a task is replaced, because "
        f"only its image declares a volume there: {_remedy(paths[0])}"
    ]


def loss_warning(service: Service, replaced: list[Task]) -> str:
    """Return the warning for an update to `service` that replaces these tasks."""
    paths, task = _paths(replaced), min(replaced, key=lambda item: (item.slot, item.id))
    mounted = {posixpath.normpath(mount.target) for mount in service.view.task_template.container.mounts}
    unmounted = [path for path in paths if path not in mounted]
    return (
        f"the new tasks start without the data in {', '.join(paths)}, because only the image declared a "
        f"volume there. Until task {task.name} leaves the task history, 'docker cp {task.name}:{paths[0]} "
        f"DIRECTORY' on its node saves it" + (f". From now on, {_remedy(unmounted[0])}" if unmounted else "")
    )


def _paths(tasks: Iterable[Task]) -> list[str]:
    return sorted({path for task in tasks for path in task.status.image_volumes})


def _remedy(path: str) -> str:
    return f"mount a named volume at {path} to keep the data, or a tmpfs if it is disposable"
