"""Warnings about the volumes that have no name in the spec, and about the image's files."""

from collections.abc import Iterator

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.plan.orchestrator.slots import is_dirty, new_task
from swarmpy.plan.scheduler.volumes import beside_predecessor
from swarmpy.plan.volume_lifecycle import unmounted
from swarmpy.plan.volumes import data
from swarmpy.plan.volumes.kept import mounted_paths
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState


def unkept_data(state: ClusterState, task: Task) -> set[str]:
    """Return the paths of the task's image volumes and anonymous volumes whose data no later task gets."""
    return {item.target for item in data.classify(state, task) if item.holds_data and not item.source}


def deployment_warnings(state: ClusterState, service: Service) -> list[str]:
    """Return warnings about what the service's tasks have shown: data in no mount, and files that stayed."""
    warnings = [f"service {service.name}: {what}: {fix}" for what, fix in unmounted.findings(state, service)]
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


def update_warnings(state: ClusterState, old: Service | None, new: Service) -> Iterator[str]:
    """Warn if the update replaces a task, and its successor will lack the data in the task's unnamed
    volumes.
    """
    if old is None or old.spec_version == new.spec_version or new.view.is_job:
        return
    for task in state.tasks_of(old.id):
        is_running = task.status.state is TaskState.RUNNING and not task.is_canary
        mounts = data.classify(state, task) if is_running else []
        paths = {item.target for item in mounts if item.kind == "image" and item.holds_data}
        lost = unkept_data(state, task) if mounts else set()
        if not (paths or lost) or not is_dirty(new, task, state.nodes.get(task.node_id)):
            continue
        successor = new_task(state.at, state, new, task.slot_key, origin="volume")
        if new.update_order == "start-first":
            successor = beside_predecessor(state, new, task, successor) or successor
        lost |= paths - mounted_paths(successor.template)
        if lost:
            yield (
                f"the new tasks start without the data in {listed(lost)}, whose volume has no name in the "
                "spec: to keep data there across updates, mount a named volume, or use stop-first and the "
                "volume affinity auto"
            )
            return
