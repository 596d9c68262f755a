"""Reads and writes the hostnames that are stored with tasks' data (see `plan.agent.tasks.hostnames`)."""

import asyncio
import logging
from weakref import WeakValueDictionary

from swarmpy.plan.agent.tasks import hostnames
from swarmpy.plan.agent.tasks.model import StoreHostname
from swarmpy.ports import EngineError, VolumeError, Volumes

logger = logging.getLogger(__name__)


class StoredHostnames:
    """The hostnames in a node's volumes and bind sources. All methods raise EngineError."""

    def __init__(self, volumes: Volumes) -> None:
        self._volumes = volumes
        self._locks = WeakValueDictionary[str, asyncio.Lock]()

    async def find(self, lookup: hostnames.Lookup) -> str:
        """Return the hostname for a new container. If that fails, so does the task: it might start empty."""
        stored: list[hostnames.Record] = []
        try:
            for source in lookup.sources:
                stored += await self._volumes.read_hostnames(source)
        except VolumeError as error:
            raise EngineError(str(error)) from None
        return hostnames.choose(stored, lookup.default)

    async def store(self, action: StoreHostname) -> None:
        """Store a container's hostname. Without it, the next task still gets that of its predecessor."""
        for source in action.sources:
            try:
                async with self._locks.setdefault(source, asyncio.Lock()):
                    stored = await self._volumes.read_hostnames(source)
                    if (records := hostnames.with_record(stored, action.record)) != stored:
                        await self._volumes.write_hostnames(source, records)
            except VolumeError as error:
                logger.warning("cannot store a hostname: task=%s error=%s", action.key, error)
