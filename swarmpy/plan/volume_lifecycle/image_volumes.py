"""Warnings about data in volumes that only an image declares (`VOLUME`), whether it is kept or not."""

import posixpath
from collections.abc import Iterable

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.plan.orchestrator.slots import is_dirty, new_task
from swarmpy.plan.volume_lifecycle import unmounted
from swarmpy.plan.volumes import data
from swarmpy.plan.volumes.kept import applies_to, mounted_paths
from swarmpy.state.cluster_state import ClusterState

NAME_IT = "mount a named volume there, or a tmpfs if the data is disposable"


def kept_paths(state: ClusterState, task: Task) -> set[str]:
    """Return the paths of the task's image volumes that hold data and outlast it."""
    return {item.target for item in _with_data(state, task) if item.source}


def unkept_paths(state: ClusterState, task: Task) -> set[str]:
    """Return the paths of the task's image volumes that hold data, and that no later task gets."""
    return {item.target for item in _with_data(state, task) if not item.source}


def _with_data(state: ClusterState, task: Task) -> list[data.Storage]:
    """Leave out scratch, and what is unwritten, such as the folder above a mount at PGDATA."""
    return [item for item in data.classify(state, task) if item.kind == "image" and item.holds_data]


def describe_kept(paths: Iterable[str]) -> str:
    """Say what becomes of a service's data at these paths."""
    return (
        f"only its image declares a volume at {', '.join(sorted(paths))}, which is kept through updates and "
        "drains, but rules out more replicas and start-first"
    )


def running_tasks(state: ClusterState, service: Service) -> list[Task]:
    """Return the service's running tasks, unless it is a job, which is not expected to keep data."""
    tasks = () if service.view.is_job else (state.task_map_of(service.id) or {}).values()
    return [task for task in tasks if task.status.state is TaskState.RUNNING]


def deployment_warnings(state: ClusterState, service: Service) -> list[str]:
    """Return warnings about data that the service keeps in image volumes, or in no mount at all.

    A task that takes a kept volume over does not report it, so only the first deployment warns of that.
    """
    running = (task for task in running_tasks(state, service) if task.status.image_volumes)
    lost = set[str]()
    kept = set[str]()
    warnings = [f"service {service.name}: {what}: {fix}" for what, fix in unmounted.findings(state, service)]
    for task in (task for task in running if task.spec_version == service.spec_version):
        from_image = kept_paths(state, task) if applies_to(state, service) else set()
        kept |= from_image.intersection(task.status.image_volumes)
        lost |= (kept_paths(state, task) | unkept_paths(state, task)).intersection(
            task.status.image_volumes
        ) - from_image
    if lost:
        warnings.append(
            f"service {service.name} loses the data in {', '.join(sorted(lost))} whenever a task is "
            f"replaced, because only its image declares a volume there: {_remedy(min(lost))}"
        )
    if kept:
        warnings.append(f"service {service.name}: {describe_kept(kept)}: {NAME_IT}")
    return warnings + kept_file_warnings(state, service)


def kept_file_warnings(state: ClusterState, service: Service) -> list[str]:
    """Name the files in the service's volumes that did not follow its present image."""
    tasks = (state.task_map_of(service.id) or {}).values()
    current = (task for task in tasks if task.status.kept_files and task.spec_version == service.spec_version)
    ran = (task for task in current if task.status.state in (TaskState.RUNNING, TaskState.COMPLETE))
    if not (paths := sorted({path for task in ran for path in task.status.kept_files})):
        return []
    return [
        f"service {service.name} keeps {', '.join(paths)}, although its new image differs. Such a file is "
        "not as the last image had it, or is a key that the volume's data may need: to replace it, use "
        "'swarmpy cp'"
    ]


def update_warnings(state: ClusterState, old: Service | None, new: Service) -> list[str]:
    """Return a warning if the update replaces tasks whose successors lack the data in such volumes."""
    if old is None or old.spec_version == new.spec_version:
        return []
    losses: list[tuple[Task, set[str]]] = []
    for task in running_tasks(state, old):
        paths = unkept_paths(state, task)
        if kept := kept_paths(state, task):
            successor = new_task(state.at, state, new, task.slot_key, origin="volume")
            paths |= kept - mounted_paths(successor.template)
        if paths and is_dirty(new, task, state.nodes.get(task.node_id)):
            losses.append((task, paths))
    return [_loss_warning(new, losses)] if losses else []


def _loss_warning(service: Service, losses: list[tuple[Task, set[str]]]) -> str:
    paths = sorted({path for _, lost in losses for path in lost})
    task = min((task for task, _ in losses), key=lambda item: (item.slot, item.id))
    mounted = {posixpath.normpath(mount.target) for mount in service.view.task_template.container.mounts}
    bare = [path for path in paths if path not in mounted]
    return (
        f"the new tasks start without the data in {', '.join(paths)}, because only the image declared a "
        f"volume there. Until task {task.name} leaves the task history, 'docker cp {task.name}:{paths[0]} "
        f"DIRECTORY' on its node saves it" + (f". From now on, {_remedy(bare[0])}" if bare else "")
    )


def _remedy(path: str) -> str:
    return f"mount a named volume at {path} to keep the data, or a tmpfs if it is disposable"
