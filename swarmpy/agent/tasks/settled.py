"""Remembers the settled tasks, which need no action, so that a pass of the worker plans only the others.

The plan for a started task depends on the task's record, its container and a few conditions of the node.
While those are unchanged, so is the plan. The worker's monitors annotate a container only while its plan is
waiting for something, and a task with such a plan is not settled.
"""

from collections.abc import Iterable, Mapping, Sequence

from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.agent.tasks import namespaces
from swarmpy.plan.agent.tasks.model import Action, Container, LocalTask, WorkerState

MAX_AGE = 10.0
"""Seconds after which every task is planned again."""


class SettledTasks:
    """A cache of the settled tasks. Dropping an entry must never change a plan, only the cost of planning."""

    def __init__(self) -> None:
        self._known: dict[str, tuple[str, LocalTask, Container]] = {}
        """By container ID: the task's ID and record, and the container as it was listed."""
        self._conditions: object = None
        self._expires_at = 0.0

    def unchanged(
        self, now: float, tasks: Mapping[str, LocalTask], listed: Iterable[Container], conditions: object
    ) -> dict[str, str]:
        """Return the tasks that are still settled, as task IDs by container ID (`WorkerState.settled`).

        `conditions` is everything else that the plan of a started task depends on. If it has changed, no task
        is settled.
        """
        if now >= self._expires_at or conditions != self._conditions:
            self._expires_at = now + MAX_AGE
            self._conditions = conditions
            self._known = {}
        containers = {container.id: container for container in listed}
        for container_id in namespaces.interdependent(tasks, containers.values()):
            containers.pop(container_id, None)
        self._known = {
            container_id: (key, local, container)
            for container_id, (key, local, container) in self._known.items()
            if tasks.get(key) is local and containers.get(container_id) == container
        }
        return {container_id: key for container_id, (key, _, _) in self._known.items()}

    def record(self, state: WorkerState, listed: Sequence[Container], actions: Iterable[Action]) -> None:
        """Record as settled each started task that has exactly one container and needs no action."""
        skipped = {*state.in_flight, *state.settled.values(), *(action.key for action in actions)}
        planned: dict[str, list[Container]] = {}
        for container in listed:
            if container.id not in state.settled:
                planned.setdefault(container.task_id, []).append(container)
        for key, (container, *surplus) in planned.items():
            local = state.tasks.get(key)
            if local and local.status.state >= TaskState.RUNNING and not surplus and key not in skipped:
                self._known[container.id] = key, local, container
