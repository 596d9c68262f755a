"""The stream handlers that report a node's use and free its disk (model/streams/disks.py)."""

import asyncio
import logging
from collections.abc import AsyncIterator

from swarmpy.features.disks.agent.monitor import DiskMonitor
from swarmpy.features.disks.plan import ledger, pressure
from swarmpy.model import decoding
from swarmpy.model.errors import Unavailable
from swarmpy.model.streams import disks as m
from swarmpy.ports import Channel, EngineError
from swarmpy.streams.calls import Handler, answer, handle

logger = logging.getLogger(__name__)


class DiskStreams:
    """Serves the disk streams of one node."""

    def __init__(self, monitor: DiskMonitor, cluster_id: str) -> None:
        self._monitor = monitor
        self._storage = monitor.storage
        self._cluster_id = cluster_id
        self._lock = asyncio.Lock()

    def handlers(self) -> list[Handler]:
        """Return the handlers of the calls that it serves."""
        return [answer(m.USAGE, lambda _: self._monitor.poll()), handle(m.PRUNE, self._serve_prune)]

    async def _serve_prune(self, channel: Channel, params: m.PruneParams) -> None:
        needed = set[str]()
        part = m.Needed()
        while not part.last:
            part = decoding.convert(await channel.recv(), m.Needed)
            needed.update(part.keys)
        async with self._lock:
            before = await self._monitor.poll()
            if self._monitor.is_starved and not params.dry_run:
                self._monitor.is_starved = False
                params = m.PruneParams()
            try:
                for removals in (self._images(params, needed), self._cache(params)):
                    async for removal in removals:
                        await channel.send(m.PRUNE.encode_reply(m.PruneEvent(removal=removal)))
            except EngineError as error:
                raise Unavailable(str(error)) from None
            after = await self._monitor.poll()
        freed = [old.used_bytes - new.used_bytes for old, new in zip(before.disks, after.disks, strict=False)]
        log_bytes = await self._monitor.host.log_bytes(
            [item.id for item in self._monitor.state.task_containers]
        )
        summary = m.PruneSummary(usage=after, freed_bytes=max([0, *freed]), log_bytes=log_bytes)
        await channel.send(m.PRUNE.encode_reply(m.PruneEvent(summary=summary)))

    async def _has_room(self, params: m.PruneParams) -> bool:
        return pressure.engine_percent((await self._monitor.host.measure()).disks) < params.below

    async def _images(self, params: m.PruneParams, needed: set[str]) -> AsyncIterator[m.Removal]:
        monitor = self._monitor
        known = self._monitor.ledger
        present = await self._storage.images(self._cluster_id)
        monitor.ledger = known = ledger.without_missing(monitor.ledger, known, present)
        for image in ledger.removable_images(known, present, needed):
            if await self._has_room(params):
                return
            keys = ledger.keys_of(image)
            used_since = any(monitor.ledger.used_at.get(key, 0) > known.used_at.get(key, 0) for key in keys)
            if used_since or not keys.isdisjoint(
                monitor.wanted_images()
            ):  # the manager's list is out of date
                continue
            error = ""
            try:
                if not params.dry_run:
                    await self._storage.remove_image(image)
                    monitor.ledger = ledger.without_image(monitor.ledger, image.id)
                    logger.info("image removed: image=%s bytes=%d", image.name, image.size)
            except EngineError as failure:
                if failure.conflict:  # it has just come into use
                    continue
                error = str(failure)
            yield m.Removal(kind=m.IMAGE, name=image.name, size=image.size, error=error)

    async def _cache(self, params: m.PruneParams) -> AsyncIterator[m.Removal]:
        """Remove swarmpy's build cache records until there is room, and yield each removal.

        A record cannot be removed while others build on it, so the remaining ones are tried again.
        """
        if not self._monitor.ledger.cache or await self._has_room(params):
            return
        remaining = ledger.removable_cache(self._monitor.ledger, await self._storage.build_cache())
        while remaining:
            records = remaining
            remaining = []
            for record in records:
                if await self._has_room(params):
                    return
                if params.dry_run or await self._storage.remove_cache(record):
                    yield m.Removal(kind=m.BUILD_CACHE, name=record.id, size=record.size)
                else:
                    remaining.append(record)
            if remaining == records:
                return
