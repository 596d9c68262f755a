"""Folders that the choice `keep` has turned into volumes, as if the service's image declared them (see
kept.py).

A slot's first task with such a volume starts where the last one ran, once that has stopped. Its node then
copies the folder from the old container.
"""

from operator import attrgetter

from swarmpy.model.choices import KEEP
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.limits import MAX_REPLICAS
from swarmpy.model.objects import Service, Task
from swarmpy.model.project_mounts import below
from swarmpy.plan.lookup.choices import values
from swarmpy.plan.nodes.status import is_usable
from swarmpy.plan.volumes import anonymous, kept
from swarmpy.state.cluster_state import ClusterState


def chosen(state: ClusterState, service: Service) -> tuple[str, ...]:
    """Return the folders that the service keeps."""
    paths = values(state, KEEP, service.name)
    return paths if paths and kept.may_keep(state, service) else ()


def with_folders(state: ClusterState, service: Service, slot: int | str, template: str) -> str:
    """Return a new task's template (JSON) with a mount for each kept folder that is not inside another mount.

    A canary gets none.
    """
    if isinstance(slot, int) and slot > MAX_REPLICAS:
        return template
    for path in chosen(state, service):
        if not any(below(path, other) for other in kept.mounted_paths(template)):
            template = kept.with_mounts(template, {path: anonymous.name_of(service.name, path, str(slot))})
    return template


def source_of(state: ClusterState, task: Task) -> Task | None:
    """Return the slot's last task to have run, if its container holds the files for one of the task's kept
    folders.
    """
    paths = kept.image_mounts(task.template).keys()
    if not paths or paths.isdisjoint(values(state, KEEP, task.service_name)):
        return None
    slot = (item for item in state.tasks_of(task.service_id) if item.slot_key == task.slot_key)
    ran = (item for item in slot if item.ran_for or item.status.state is TaskState.RUNNING)
    last = max(ran, key=attrgetter("created_at", "id"), default=None)
    return last if last and paths - kept.mounted_paths(last.template) else None


def awaited(state: ClusterState, task: Task) -> dict[str, str]:
    """Return, by volume name, the ID of the node whose container holds the kept folder's files.

    Return {} if that node is down or drained.
    """
    source = source_of(state, task)
    if source is None or not is_usable(state.nodes.get(source.node_id)):
        return {}
    mounts = kept.image_mounts(task.template).items()
    return {name: source.node_id for path, name in mounts if path not in kept.mounted_paths(source.template)}
