"""Tells the nodes of migrating tasks for how long those tasks' dependencies have been idle.

See `plan.agent.tasks.migration`. The readings stay in the leader's memory. A new leader starts the idle times
from zero again, which only gives a task more time.
"""

import asyncio
from collections.abc import Iterable, Mapping

from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Node, Task
from swarmpy.model.streams.activity import INTERVAL, READ, TELL, Activity, ActivityRequest, DependenciesIdle
from swarmpy.plan.agent.tasks.migration import IDLE_LIMIT, IdleTime
from swarmpy.plan.lookup import needs
from swarmpy.plan.orchestrator.health import migrates_with_dependencies
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids
from swarmpy.streams.calls import call_node
from swarmpy.streams.fan_out import ask_nodes


class MigrationWatcher:
    """Runs during one leader term. A task that starts within one interval causes no call to a node."""

    def __init__(self, leader: LeaderContext) -> None:
        self._leader = leader
        self._idle: dict[str, IdleTime] = {}
        """The idle time of each task of a dependency, by task ID."""

    async def run(self) -> None:
        """Make a round of readings and reports periodically while a task migrates, and otherwise wait."""
        while True:
            if not _migrating(self._leader.state):
                self._idle = {}
                with self._leader.watch(_begins_migration) as watch:
                    await watch.wait()
            await asyncio.sleep(INTERVAL)
            await self._make_round(self._leader.state)

    async def _make_round(self, state: ClusterState) -> None:
        migrating = _migrating(state)
        used = {task.id: _dependency_tasks(state, task) for task in migrating}
        await self._read(state, {one.id: one for tasks in used.values() for one in tasks})
        seconds = {
            key: min((self._idle[one.id].seconds for one in tasks), default=IDLE_LIMIT)
            for key, tasks in used.items()
        }

        async def tell(node: Node, keys: tuple[str, ...]) -> str:
            news = DependenciesIdle(tasks={key: seconds[key] for key in keys})
            await call_node(self._leader.open_stream, node, TELL, news)
            return ""

        await ask_nodes(state, migrating, tell)

    async def _read(self, state: ClusterState, tasks: Mapping[str, Task]) -> None:
        """Take a reading of each of `tasks`, and forget all other tasks.

        From a node's reply, only the readings of that node's own tasks are used.
        """
        totals: dict[str, Activity | None] = {}

        async def read(node: Node, keys: tuple[str, ...]) -> str:
            reply = await call_node(self._leader.open_stream, node, READ, ActivityRequest(tasks=keys))
            totals.update((key, reply.tasks.get(key)) for key in keys)
            return ""

        await ask_nodes(state, tasks.values(), read)
        now = asyncio.get_running_loop().time()
        self._idle = {key: self._idle.get(key, IdleTime()).after(now, totals.get(key)) for key in tasks}


def _migrating(state: ClusterState) -> list[Task]:
    updating = (service for service in state.services if service.update and not service.update.completed_at)
    tasks = (task for service in updating for task in state.tasks_of(service.id))
    return [task for task in tasks if migrates_with_dependencies(state, task)]


def _begins_migration(old: ClusterState, new: ClusterState) -> bool:
    changed: Iterable[Task | None] = map(new.tasks.get, changed_ids(old.tasks, new.tasks))
    return any(task is not None and migrates_with_dependencies(new, task) for task in changed)


def _dependency_tasks(state: ClusterState, task: Task) -> list[Task]:
    """Return the started tasks of the services that the task's service declares, directly or not."""
    services = needs.closure(state.services[task.service_id], lambda one: needs.declared(state, one))
    return [
        one
        for service in services
        for one in state.tasks_of(service.id)
        if TaskState.STARTING <= one.status.state <= TaskState.RUNNING
        and (one.desired is TaskState.RUNNING or one.is_resumable)
    ]
