"""Finds the SQLite databases that a task wrote outside its mounts (plan/agent/tasks/layer_databases.py)."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress

from swarmpy.model.streams.image_volumes import DATABASES, Reply, Request
from swarmpy.plan.agent.tasks.model import Container
from swarmpy.ports import EngineError, TaskMounts
from swarmpy.ports.task_access import TaskAccess
from swarmpy.streams.calls import Handler, answer
from swarmpy.streams.task_group import TaskGroup

logger = logging.getLogger(__name__)

SEARCH_TIMEOUT = 60.0
"""Seconds for one container, which cannot be removed meanwhile."""
REPLY_TIMEOUT = 8.0
"""Seconds after which a manager gets what has been found. Its call times out a little later."""


class DatabaseSearch:
    """Searches containers for the worker, and for a manager that plans a deployment."""

    def __init__(self, access: TaskAccess, mounts: TaskMounts) -> None:
        self._access = access
        self._mounts = mounts

    def handlers(self, container_of: Callable[[str], Container | None]) -> list[Handler]:
        """Return the handlers of the calls that it serves. `container_of` finds a task's container."""

        async def search(request: Request) -> Reply:
            found = {}

            async def add(task: str) -> None:
                if container := container_of(task):
                    found[task] = await self.find(container.first_task_id, container.id)

            with suppress(TimeoutError):  # one slow container must not hide what the others have
                async with asyncio.timeout(REPLY_TIMEOUT), TaskGroup() as group:
                    for task in request.tasks:
                        group.create_task(add(task))
            return Reply(tasks=found)

        return [answer(DATABASES, search)]

    async def find(self, task_id: str, container_id: str) -> tuple[str, ...]:
        """Return the databases' paths. They serve only for a warning, so a failure is just logged.

        `task_id` is that of the task for which the container was created.
        """
        try:
            async with asyncio.timeout(SEARCH_TIMEOUT):
                sources = await self._access.stopped_bind_sources(container_id)
                with self._mounts.placeholders(task_id, sources):
                    return await self._access.layer_databases(container_id)
        except (EngineError, OSError) as error:
            logger.info("cannot search a container for databases: task=%s error=%r", task_id, error)
            return ()
