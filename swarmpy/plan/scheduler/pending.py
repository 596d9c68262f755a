"""Pending tasks, grouped by identical scheduling requirements and maintained incrementally."""

from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import groupby
from operator import attrgetter

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Task
from swarmpy.plan.allocator import attachments
from swarmpy.plan.allocator.address_queue import AddressQueue
from swarmpy.plan.scheduler.filters import Requirements, placement_requirements
from swarmpy.plan.scheduler.queue import SchedulingQueues
from swarmpy.plan.scheduler.volume_queue import VolumeQueue, may_have_data
from swarmpy.plan.types import TaskChanges

MESSAGE_PENDING = "pending task scheduling"

GroupKey = tuple[str, int, str, str]
"""(service ID, spec version, template, endpoint): tasks that the scheduler treats as identical."""
FitKey = tuple[Requirements, str]
"""The requirements, plus the service ID if it affects the fit (otherwise "")."""


group_key: Callable[[Task], GroupKey] = attrgetter("service_id", "spec_version", "template", "endpoint")
"""Returns a task's GroupKey."""


def pending_reason(task: Task) -> str | None:
    """Return the scheduling error recorded on the task, or None if there is none yet."""
    status = task.status
    return status.err if status.state == TaskState.PENDING and status.message == MESSAGE_PENDING else None


class TaskGroup:
    """The pending tasks that share a GroupKey."""

    __slots__ = ("_by_reason", "_priority", "_sorted", "fit_key", "requirements", "tasks")

    def __init__(self, group: GroupKey, required: Requirements) -> None:
        self.requirements = required
        self.fit_key: FitKey = (self.requirements, group[0] if self.requirements.max_replicas else "")
        self.tasks: dict[str, Task] = {}
        self._by_reason: dict[str | None, dict[str, Task]] | None = None
        """Tasks by recorded pending reason. Built lazily, because most tasks are scheduled immediately."""
        self._priority: int | None = None
        self._sorted = True

    def add(self, tasks: Mapping[str, Task]) -> None:
        """Add pending tasks, keyed by ID."""
        self.tasks.update(tasks)
        if self._by_reason is not None:
            _index_by_reason(self._by_reason, tasks.values())
        self._priority, self._sorted = None, len(self.tasks) == 1

    def remove(self, task_ids: Collection[str]) -> None:
        """Remove tasks that changed or are no longer pending."""
        for task_id in task_ids:
            task = self.tasks.pop(task_id, None)
            if task is not None and self._by_reason is not None:
                reason = pending_reason(task)
                bucket = self._by_reason[reason]
                del bucket[task_id]
                if not bucket:
                    del self._by_reason[reason]
        self._priority = None

    def priority(self) -> int:
        """Return the group's priority; lower is scheduled first.

        The order is FIFO, to prevent starvation, except that replacements go first, newest first. They must
        get the capacity that their predecessor released, or each crash or update could cost a replica.
        """
        if self._priority is None:
            tasks = self.tasks.values()
            self._priority = min([-task.created_at if task.replaces else task.created_at for task in tasks])
        return self._priority

    def in_order(self) -> Iterable[Task]:
        """Return the tasks in scheduling order: replacements (newest first), then by slot."""
        if not self._sorted:
            self.tasks = {task.id: task for task in sorted(self.tasks.values(), key=_sort_key)}
            self._sorted = True
        return self.tasks.values()

    def without_reason(self, reason: str, exclude: Collection[str]) -> tuple[list[Task], list[Task]]:
        """Return the tasks with no pending reason and those with one other than `reason`, skipping
        `exclude`.
        """
        if self._by_reason is None:
            self._by_reason = {}
            _index_by_reason(self._by_reason, self.tasks.values())
        unexplained: list[Task] = []
        stale: list[Task] = []
        for current, tasks in self._by_reason.items():
            if current != reason:
                found = unexplained if current is None else stale
                found.extend([one for key, one in tasks.items() if key not in exclude])
        return unexplained, stale


def _index_by_reason(by_reason: dict[str | None, dict[str, Task]], tasks: Iterable[Task]) -> None:
    for task in tasks:
        by_reason.setdefault(pending_reason(task), {})[task.id] = task


def _sort_key(task: Task) -> tuple[int, int, str]:
    return (-task.created_at if task.replaces else 0, task.slot, task.id)


class PendingTasks:
    """All pending tasks, for a fixed set of networks. `tasks` are the initial unassigned tasks."""

    def __init__(self, networks: attachments.NetworkSummary, tasks: Iterable[Task] = ()) -> None:
        task_groups: dict[GroupKey, TaskGroup] = {}
        self.networks = networks
        self.task_groups = task_groups
        """Tasks that need a node, by group."""
        self.group_queues: SchedulingQueues[GroupKey] = SchedulingQueues(
            lambda group: task_groups[group].priority()
        )
        """Groups queued for scheduling or for a reason update."""
        self.explain_at: dict[GroupKey, int] = {}
        """When to update each group whose recorded pending reason is stale."""
        self.preassigned: dict[str, Task] = {}
        """Pending tasks with a preassigned node, by ID."""
        self.preassigned_queues: SchedulingQueues[str] = SchedulingQueues(lambda _: 0)
        """Preassigned tasks queued for confirmation or for a reason update."""
        self.unallocated = AddressQueue()
        """Tasks waiting for addresses."""
        self.with_volumes = VolumeQueue()
        """The tasks with named volumes. They are also in their group, or among the preassigned tasks."""
        self.by_fit_key: dict[FitKey, set[GroupKey]] = {}
        """Groups by FitKey."""
        self._preassigned_by_node: dict[str, set[str]] = {}
        self.add(tasks)

    def __bool__(self) -> bool:
        return bool(self.task_groups or self.preassigned)

    def apply(self, changed: TaskChanges) -> None:
        """Apply task changes."""
        assigned = TaskState.ASSIGNED
        self.remove(old for old, _ in changed if old is not None and old.status.state < assigned)
        self.add((new for _, new in changed if new is not None and new.status.state < assigned))

    def retry_all(self) -> None:
        """Queue all pending tasks for another scheduling attempt."""
        self.group_queues.untried.add_all(self.task_groups.keys())
        self.preassigned_queues.untried.add_all(self.preassigned.keys())
        self.with_volumes.retry_all()

    def preassigned_on(self, nodes: Iterable[str]) -> set[str]:
        """Return the IDs of the pending tasks preassigned to any of `nodes`."""
        if not self._preassigned_by_node:
            return set()
        return {task_id for node_id in nodes for task_id in self._preassigned_by_node.get(node_id, ())}

    def add(self, tasks: Iterable[Task]) -> None:
        """Add unassigned tasks, ignoring those that are being shut down."""
        for group, members in groupby(tasks, group_key):
            network_ids = attachments.task_network_ids(group[2], group[3], self.networks.ingress)
            ready: dict[str, Task] = {}
            for task in members:
                if task.desired > TaskState.COMPLETE:
                    continue
                if not attachments.is_allocated(task, network_ids):
                    self.unallocated.add(task)
                    continue
                if may_have_data(task):
                    self.with_volumes.add(task)
                if task.node_id:
                    self.preassigned[task.id] = task
                    self.preassigned_queues.requeue(task.id)
                    self._preassigned_by_node.setdefault(task.node_id, set()).add(task.id)
                else:
                    ready[task.id] = task
            if ready:
                self._ensure_group(group).add(ready)
                self.group_queues.requeue(group)

    def _ensure_group(self, group: GroupKey) -> TaskGroup:
        task_group = self.task_groups.get(group)
        if task_group is None:
            task_group = self.task_groups[group] = TaskGroup(
                group, placement_requirements(self.networks, *group[2:])
            )
            self.by_fit_key.setdefault(task_group.fit_key, set()).add(group)
        return task_group

    def remove(self, tasks: Iterable[Task]) -> None:
        """Remove tasks that changed or are no longer pending."""
        any_unallocated = bool(self.unallocated)
        for group, members in groupby(tasks, group_key):
            ready: list[str] = []
            for task in members:
                if any_unallocated and self.unallocated.remove(task):
                    continue
                self.with_volumes.remove(task.id)
                if task.node_id:
                    self._remove_preassigned(task)
                else:
                    ready.append(task.id)
            task_group = self.task_groups.get(group)
            if task_group is None:
                continue
            task_group.remove(ready)
            if not task_group.tasks:
                del self.task_groups[group]
                self.group_queues.discard(group)
                self.explain_at.pop(group, None)
                self.by_fit_key[task_group.fit_key].discard(group)
                if not self.by_fit_key[task_group.fit_key]:
                    del self.by_fit_key[task_group.fit_key]
            else:  # the group's priority and reason update time depend on its members
                self.group_queues.requeue(group)

    def _remove_preassigned(self, task: Task) -> None:
        if self.preassigned.pop(task.id, None) is not None:
            self.preassigned_queues.discard(task.id)
            self._preassigned_by_node[task.node_id].discard(task.id)
            if not self._preassigned_by_node[task.node_id]:
                del self._preassigned_by_node[task.node_id]
