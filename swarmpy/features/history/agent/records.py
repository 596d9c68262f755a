"""Serves a manager's records to the leader, which keeps the copies of all managers equal."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from swarmpy.features.history.plan import records
from swarmpy.features.history.port.records import RecordStore
from swarmpy.model import decoding
from swarmpy.model.calls import DONE, Empty
from swarmpy.model.errors import Unavailable
from swarmpy.model.streams.records import DIGESTS, KEEP, READ, Digests, Records, Span
from swarmpy.ports import Channel, Clock
from swarmpy.streams.calls import Handler, answer, handle

logger = logging.getLogger(__name__)

EXPIRY_INTERVAL = 600.0


class RecordServer:
    """The agent's end of the calls about records."""

    def __init__(self, store: RecordStore, clock: Clock) -> None:
        self._store = store
        self._clock = clock

    def handlers(self) -> list[Handler]:
        """Return the handlers of the calls that it serves."""
        return [handle(KEEP, self._keep), handle(READ, self._read), answer(DIGESTS, self._digests)]

    async def expire(self) -> None:
        """Delete old records until cancelled. This goes on after a demotion, and with the history off."""
        while True:
            await asyncio.sleep(EXPIRY_INTERVAL)
            try:
                await self._store.run(partial(self._store.expire, self._clock.now()))
            except OSError as error:
                logger.warning("cannot delete old figures and events: error=%s", error)

    async def wipe(self) -> None:
        """Delete all records, because the node leaves its cluster."""
        with suppress(OSError):
            await self._store.run(self._store.clear)

    async def _run[T](self, job: Callable[[], T]) -> T:
        try:
            return await self._store.run(job)
        except OSError as error:
            raise Unavailable(str(error)) from None

    async def _keep(self, channel: Channel, _request: Empty) -> None:
        while True:  # until the leader closes the stream
            batch = decoding.convert(await channel.recv(), Records)
            await self._run(partial(self._store.put, batch.records))
            await channel.send(KEEP.encode_reply(DONE))

    async def _read(self, channel: Channel, span: Span) -> None:
        found = await self._run(lambda: list(self._store.read(span)))
        for batch in (*records.batches(found), Records()):
            await channel.send(READ.encode_reply(batch))

    async def _digests(self, span: Span) -> Digests:
        return await self._run(lambda: records.digests(self._store.versions(span)))
