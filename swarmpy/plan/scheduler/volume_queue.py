"""The pending tasks that may have data, each queued again only when something it depends on changes."""

from collections.abc import Iterable

from swarmpy.model.objects import Task, Volume
from swarmpy.plan.lookup.namespaces import shared_in
from swarmpy.plan.scheduler.queue import PriorityQueue
from swarmpy.plan.volumes.data import bound_paths
from swarmpy.plan.volumes.mounts import volume_mounts
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids

Dependency = tuple[str, str]
"""("node", ID), ("service", ID), ("volume", name) or ("user", SERVICE.SLOT)."""
ANY = "*"
"""In place of a node's ID: all nodes."""
EVERYTHING = ("state", ANY)
"""The dependency of a task that shares namespaces, whose node depends on other services' tasks."""


def may_have_data(task: Task) -> bool:
    """Return whether the scheduler must consider the task's data before it places the task.

    A task without mounts may have data too. A single replica's predecessor may have data in a volume that is
    not in the template, and any predecessor may have data in its container. Tasks that share namespaces
    depend on each other's data.
    """
    is_successor = task.after_hold or task.in_place or (task.slot == 1 and task.replaces)
    is_in_group = task.has_sharers or shared_in(task.view).owner
    return bool(is_successor or is_in_group or volume_mounts(task.template) or bound_paths(task.template))


def _priority(task: Task) -> int:
    """Return the same order as for task groups, except that sharers come after the tasks that they join."""
    order = -task.created_at if task.replaces else task.created_at
    return order + (1 << 64) if shared_in(task.view).owner else order


class VolumeQueue:
    """Tasks whose volumes are looked at before they are scheduled with their group, or on their node."""

    def __init__(self) -> None:
        tasks: dict[str, Task] = {}
        self.tasks = tasks
        self.untried: PriorityQueue[str] = PriorityQueue(lambda key: _priority(tasks[key]))
        """IDs of the tasks to decide on."""
        self.waiting: set[str] = set()
        """IDs of the tasks that wait for a volume, which the rest of the scheduler skips."""
        self.deadlines: dict[str, int] = {}
        """By task ID, the end of a wait that ends by itself at a certain time."""
        self._dependencies: dict[str, set[Dependency]] = {}
        self._dependents: dict[Dependency, set[str]] = {}

    def add(self, task: Task) -> None:
        """Add a pending task and queue it."""
        self.tasks[task.id] = task
        self.untried.put(task.id)

    def remove(self, task_id: str) -> None:
        """Remove a task if it is present."""
        if self.tasks.pop(task_id, None) is not None:
            self.untried.discard(task_id)
            self.waiting.discard(task_id)
            self.deadlines.pop(task_id, None)
            self.watch(task_id, set())

    def watch(self, task_id: str, dependencies: set[Dependency]) -> None:
        """Replace the dependencies of the last decision on a task."""
        for dependency in self._dependencies.pop(task_id, ()):
            self._dependents[dependency].discard(task_id)
            if not self._dependents[dependency]:
                del self._dependents[dependency]
        for dependency in dependencies:
            self._dependents.setdefault(dependency, set()).add(task_id)
        if dependencies:
            self._dependencies[task_id] = dependencies

    def retry(self, kind: str, keys: Iterable[str]) -> None:
        """Queue the tasks that depend on any of `keys`."""
        if not self._dependents:
            return
        for key in keys:
            self.untried.add_all(self._dependents.get((kind, key), frozenset()))
            self.untried.add_all(self._dependents.get((kind, ANY), frozenset()))

    def retry_due(self, now: int) -> None:
        """Queue the tasks whose deadline has passed."""
        self.untried.add_all({key for key, deadline in self.deadlines.items() if deadline <= now})

    def retry_all(self) -> None:
        """Queue all tasks."""
        self.untried.add_all(self.tasks.keys())

    def sync(self, old: ClusterState, new: ClusterState) -> None:
        """Queue the tasks that are affected by changes to services, records of data and the cluster."""
        if not self.tasks:
            return
        self.untried.add_all(self._dependents.get(EVERYTHING, frozenset()))
        services = changed_ids(old.services, new.services)
        self.retry("service", services)
        changed = (state.services.get(key) for key in services for state in (old, new))
        if any(item is not None and item.view.task_template.container.mounts for item in changed):
            self.retry_all()  # a changed service may share the volumes of any pending task
        pairs = [
            (old.volumes.get(key), new.volumes.get(key)) for key in changed_ids(old.volumes, new.volumes)
        ]
        for volume in (item for pair in pairs for item in pair if item is not None):
            self.retry("volume", (volume.name,))
            self.retry("user", (user.name for user in volume.users))
        has_changed = old.cluster is not new.cluster or old.snapshots is not new.snapshots
        has_changed = has_changed or old.replicated_volumes is not new.replicated_volumes
        has_changed = has_changed or old.bind_sources is not new.bind_sources
        has_changed = has_changed or old.choices is not new.choices
        has_changed = has_changed or _foreign_writers_differ(old, new)
        if has_changed or any(_is_held(one) != _is_held(other) for one, other in pairs):
            self.retry_all()


def _foreign_writers_differ(old: ClusterState, new: ClusterState) -> bool:
    def writers(state: ClusterState, key: str) -> object:
        return state.nodes[key].description.foreign_writers if key in state.nodes else ()

    return any(writers(old, key) != writers(new, key) for key in changed_ids(old.nodes, new.nodes))


def _is_held(volume: Volume | None) -> bool:
    return volume is not None and volume.hold is not None
