"""The tasks and standalone containers on this node, shared between the parts of the agent.

The task worker and the network reconciler depend on each other's results. Keeping this state outside both
lets the reconciler be constructed first.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field

from msgspec.structs import replace

from swarmpy.agent.observed import Sandbox, running_task
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.messages import RunningTask
from swarmpy.model.objects import TaskStatus
from swarmpy.plan.agent.tasks.model import LocalTask
from swarmpy.ports import ObservedContainer


@dataclass(kw_only=True)
class LocalState:
    """What the agent's components share about this node's tasks and containers.

    Each field has one writer: `Worker` for tasks, `AttachmentManager` for standalone containers.
    """

    tasks: dict[str, LocalTask] = field(default_factory=dict)
    """Tasks by ID. Updated in place, never replaced."""
    tasks_complete: bool = False
    """Whether `tasks` is the full assignment from the managers, not just what the journal held."""
    task_sandboxes: dict[str, Sandbox] | None = None
    """Network namespaces of running tasks by task ID; None until the Engine has listed its containers."""
    task_containers: list[ObservedContainer] = field(default_factory=list)
    """The last listing of the cluster's containers."""
    served_volumes: frozenset[str] = frozenset()
    """The replicated volumes on which tasks may start. The agent part that mounts them writes this field."""
    has_frozen_volume: bool = False
    """Whether writes to any of the `served_volumes` are waiting for the copy on the other node."""
    builds: list[Callable[[str], None]] = field(default_factory=list)
    """For each running build, oldest first, a function that ends the build and takes the reason. Whoever
    calls such a function also removes it from the list.
    """
    has_suspect_disk: bool = False
    """Whether a test write to a disk has just failed or is late. The disk does not count as failed yet."""

    standalone_sandboxes: dict[str, Sandbox] = field(default_factory=dict)
    """Network namespaces of running standalone containers, by ID."""
    standalone_upstreams: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """Upstream DNS servers configured for standalone containers, by ID."""
    standalone_polled_at: float = -1.0
    """Event loop time at which the last successful poll of standalone containers began. It is negative before
    the first poll.
    """

    @contextmanager
    def running_build(self, end: Callable[[str], None]) -> Iterator[None]:
        """List a build in `builds` for the duration of the block."""
        self.builds.append(end)
        try:
            yield
        finally:
            if end in self.builds:
                self.builds.remove(end)

    def record_kill(self, task_id: str, reason: str) -> None:
        """Have the worker report `reason` with the exit of a task that a part of the agent has killed."""
        self.tasks[task_id] = replace(self.tasks[task_id], stop_reason=reason)

    def sandboxes(self) -> Mapping[str, Sandbox] | None:
        """Return the namespaces of all running containers, or None while those of tasks are unknown."""
        if self.task_sandboxes is None:
            return None
        return {**self.task_sandboxes, **self.standalone_sandboxes}

    def statuses(self) -> list[tuple[str, TaskStatus]]:
        """Return the latest status of every task that has been accepted and is still assigned."""
        return [
            (key, local.status)
            for key, local in sorted(self.tasks.items())
            if local.status.state >= TaskState.ACCEPTED and not local.unassigned
        ]

    def running_tasks(self) -> list[RunningTask] | None:
        """Return the tasks that are running and should keep running, or None if that is not known yet."""
        if self.task_sandboxes is None and not self.tasks:
            return None
        containers = () if self.tasks_complete else self.task_containers
        without_record = [
            running_task(container)
            for container in containers
            if container.state == "running"
            and container.health in ("", "healthy")
            and container.task_id
            and container.task_id not in self.tasks
        ]
        return without_record + [
            RunningTask(task=replace(local.assigned, auth=""), status=local.status)
            for _, local in sorted(self.tasks.items())
            if local.status.state is local.assigned.desired is TaskState.RUNNING
            and not (local.unassigned or local.stop_reason)
        ]
