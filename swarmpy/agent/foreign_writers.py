"""Keeps the node's list of foreign writers current; see plan/volumes/foreign.py.

The list is read again only after an event of a container that is not one of the cluster's tasks, or after
events may have been lost. So it costs nothing on a node that runs only tasks.
"""

import asyncio
import logging
from collections.abc import Callable

from msgspec.structs import replace

from swarmpy.agent.parts import AgentPart
from swarmpy.model.objects import ForeignWriter, NodeDescription
from swarmpy.model.objects.nodes import bounded_writers
from swarmpy.plan.agent.tasks.container import CLUSTER_LABEL
from swarmpy.ports import EngineError, EngineEvent, Volumes

logger = logging.getLogger(__name__)

READ_TIMEOUT = 5.0
MIN_INTERVAL = 1.0
"""Minimum seconds between two readings of the list, because each change is written to the Raft log."""
RESUBSCRIBE_TIME = 3.0
"""Seconds after a disconnection within which the worker receives the Engine's events again, provided that the
Engine runs.
"""


class ForeignWriters(AgentPart):
    """Adds the foreign writers to the node's description, and calls `on_change` when they change."""

    def __init__(self, volumes: Volumes, cluster_id: str, on_change: Callable[[], None]) -> None:
        self._volumes = volumes
        self._cluster_id = cluster_id
        self._on_change = on_change
        self._writers: tuple[ForeignWriter, ...] = ()
        self._stale = asyncio.Event()

    def describe(self, description: NodeDescription) -> NodeDescription:
        """Return the description with the writers."""
        return replace(description, foreign_writers=self._writers)

    def on_engine_event(self, event: EngineEvent, /) -> None:
        """Schedule a new reading if a container that is not a task of the cluster started or ended."""
        is_foreign = event.labels.get(CLUSTER_LABEL) != self._cluster_id
        if is_foreign and event.action in ("start", "kill", "die", "destroy"):
            self._stale.set()

    def engine_disconnected(self) -> None:
        """Schedule a new reading, because events are lost until the worker has subscribed again."""
        asyncio.get_running_loop().call_later(RESUBSCRIBE_TIME, self._stale.set)

    async def run(self) -> None:
        """Follow the changes until cancelled."""
        while True:
            await self._stale.wait()
            await self.read()
            await asyncio.sleep(MIN_INTERVAL)

    async def read(self) -> None:
        """Read the foreign writers from the Engine.

        If that fails, the last list stays in use, and `run` tries again.
        """
        self._stale.clear()
        try:
            async with asyncio.timeout(READ_TIMEOUT):
                writers = bounded_writers(await self._volumes.foreign_writers(self._cluster_id))
        except (EngineError, TimeoutError) as error:
            logger.debug("cannot list the containers' mounts: error=%s", error)
            self._stale.set()
            return
        if writers != self._writers:
            self._writers = writers
            self._on_change()
