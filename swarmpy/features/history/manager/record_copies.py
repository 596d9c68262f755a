"""Keeps another manager's records equal to the leader's: it sends new ones, and repairs both copies."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from functools import partial

import msgspec

from swarmpy.features.history.plan import records
from swarmpy.features.history.port.records import RecordStore
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.calls import Done, Empty
from swarmpy.model.objects import Node
from swarmpy.model.streams.records import DIGESTS, HOUR, KEEP, READ, RETENTION, Record, Span
from swarmpy.streams.calls import Exchange, call_node, open_call

REPAIR_INTERVAL = 3600.0
REPAIR_PAUSE = 0.02
"""Seconds between two hours that are repaired, so that filling a new manager does not load the leader."""


class RecordCopy:
    """The leader's link to one manager. Its methods raise OSError and what `fan_out.ask_each` handles."""

    def __init__(self, leader: LeaderContext, store: RecordStore, node: Node) -> None:
        self._leader = leader
        self._store = store
        self._node = node
        self._pending: dict[tuple[str, int, str], Record] = {}
        self._offered = asyncio.Event()

    def offer(self, new: Iterable[Record]) -> None:
        """Have `run` send these records. Only the last version of each waits."""
        self._pending.update(((record.kind, record.at, record.key), record) for record in new)
        self._offered.set()

    async def run(self) -> None:
        """Repair all records, and then send the new ones until the next repair is due."""
        due = self._leader.clock.monotonic() + REPAIR_INTERVAL
        async with open_call(self._leader.open_stream, self._node, KEEP, Empty()) as stream:
            stream.extend(REPAIR_INTERVAL)
            for span in await self.fetch(since=0):
                await self._send(stream, await self._store.run(partial(self._read, span)))
                await self._send_pending(stream)
                await asyncio.sleep(REPAIR_PAUSE)
            while self._leader.clock.monotonic() < due:
                await self._offered.wait()
                await self._send_pending(stream)

    async def fetch(self, since: int) -> list[Span]:
        """Store what the manager has and the leader lacks. Return the hours that differed, newest first."""
        now = self._leader.clock.now()
        differing = []
        for kind, retention in RETENTION.items():
            start = max(since, now - retention + HOUR)
            span = Span(kind, start - start % HOUR, now + HOUR)
            theirs = set((await call_node(self._leader.open_stream, self._node, DIGESTS, span)).hours)
            ours = await self._store.run(partial(self._digests, span))
            differing += [Span(kind, hour, hour + HOUR) for hour, _ in ours - theirs]
            for hour, _ in sorted(theirs - ours, reverse=True):
                await self._receive(Span(kind, hour, hour + HOUR))
                await asyncio.sleep(REPAIR_PAUSE)
        return sorted(differing, key=lambda span: (-span.since, span.kind))

    def _digests(self, span: Span) -> set[tuple[int, int]]:
        return set(records.digests(self._store.versions(span)).hours)

    def _read(self, span: Span) -> list[Record]:
        return list(self._store.read(span))

    async def _receive(self, span: Span) -> None:
        async with open_call(self._leader.open_stream, self._node, READ, span) as stream:
            while batch := (await stream.reply()).records:
                with suppress(OSError):  # a leader with a full disk must still supply the others
                    await self._store.run(partial(self._store.put, batch))

    async def _send_pending(self, stream: Exchange[Done]) -> None:
        pending = list(self._pending.values())
        self._pending.clear()
        self._offered.clear()
        await self._send(stream, pending)

    @staticmethod
    async def _send(stream: Exchange[Done], found: list[Record]) -> None:
        for batch in records.batches(found):
            stream.extend()
            await stream.send(msgspec.to_builtins(batch, builtin_types=(bytes,)))
            await stream.reply()
            stream.extend(REPAIR_INTERVAL)
