"""Finds the SQLite databases that a task wrote outside its mounts (plan/agent/tasks/layer_databases.py)."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress

from swarmpy.model.streams.layer_databases import SEARCH, Reply, Request
from swarmpy.plan.agent.tasks.model import Container
from swarmpy.ports import EngineError, TaskMounts
from swarmpy.ports.task_access import TaskAccess
from swarmpy.streams.calls import Handler, answer
from swarmpy.streams.task_group import TaskGroup

logger = logging.getLogger(__name__)

REPLY_TIMEOUT = 25.0
"""Seconds after which the reply is sent with the results so far, so that one slow container does not cost the
manager the results of the others.
"""


class DatabaseSearch:
    """Searches containers for a manager that plans a release. `container_of` finds a task's container."""

    def __init__(
        self, access: TaskAccess | None, mounts: TaskMounts, container_of: Callable[[str], Container | None]
    ) -> None:
        self._access = access
        self._mounts = mounts
        self._container_of = container_of

    def handler(self) -> Handler:
        """Return the stream handler for the `SEARCH` call."""
        return answer(SEARCH, self._search)

    async def _search(self, request: Request) -> Reply:
        found: dict[str, tuple[str, ...]] = {}

        async def add(task: str) -> None:
            try:
                found[task] = await self._find(self._container_of(task))
            except (EngineError, OSError) as error:
                logger.info("cannot search a container for databases: task=%s error=%r", task, error)

        with suppress(TimeoutError):
            async with asyncio.timeout(REPLY_TIMEOUT), TaskGroup() as group:
                for task in request.tasks:
                    group.create_task(add(task))
        return Reply(tasks=found)

    async def _find(self, container: Container | None) -> tuple[str, ...]:
        if container is None or self._access is None:
            return ()
        sources = await self._access.stopped_bind_sources(container.id)
        with self._mounts.placeholders(container.first_task_id, sources):
            return await self._access.layer_databases(container.id)
