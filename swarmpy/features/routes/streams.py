"""The manager's end of the access log streams: one log of the proxies on all nodes."""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from typing import NamedTuple

from msgspec.structs import replace

from swarmpy.model.objects import Node
from swarmpy.model.streams.access_log import READ, AccessEntry, AccessLogRequest
from swarmpy.streams.calls import OpenStream, open_call
from swarmpy.streams.fan_out import ask_each

MAX_EXISTING = 10_000
"""Entries that are accepted from a node before it goes live. A proxy keeps fewer."""
MAX_WAIT = 5.0
"""Seconds for which a node may delay the others' existing entries."""
RETRY_INTERVAL = 2.0
"""Seconds between attempts to follow a node, and between checks for new nodes."""


class Line(NamedTuple):
    """A node's entry, or the reason why its entries are missing."""

    node: Node
    entry: AccessEntry | str


class AccessLog:
    """Reads the log of the nodes that `nodes` returns at the time."""

    def __init__(
        self, open_stream: OpenStream, nodes: Callable[[], Awaitable[list[Node]]], request: AccessLogRequest
    ) -> None:
        self._open_stream = open_stream
        self._nodes = nodes
        self._request = request
        self._readers: dict[str, asyncio.Task[None]] = {}
        self._later = asyncio.Queue[list[Line]](2)
        self._existing: list[Line] | None = []
        """The lines that were in the logs at the start, or None once they have been yielded."""
        self._since: dict[str, int] = {}
        """By node ID, where to resume."""

    async def batches(self, tail: int) -> AsyncGenerator[list[Line]]:
        """Yield the last `tail` (or, if negative, all) existing entries by time, and then later ones."""
        try:
            yield await self._read_existing(tail)
            while self._request.follow:
                try:
                    async with asyncio.timeout(RETRY_INTERVAL):
                        lines = await self._later.get()
                except TimeoutError:
                    lines = []
                await self._start_readers()
                if lines:
                    yield lines
        finally:
            for reader in self._readers.values():
                reader.cancel()
            await asyncio.gather(*self._readers.values(), return_exceptions=True)

    async def _read_existing(self, tail: int) -> list[Line]:
        ready = await self._start_readers()
        if ready:
            await asyncio.wait(ready, timeout=MAX_WAIT)
        lines = self._existing or []
        self._existing = None
        problems = [line for line in lines if isinstance(line.entry, str)]
        problems += (
            Line(node, f"node {node.hostname} did not answer in time")
            for future, node in ready.items()
            if not future.done()
        )
        timed = ((line.entry.at, line) for line in lines if not isinstance(line.entry, str))
        entries = [line for _, line in sorted(timed, key=lambda pair: pair[0])]
        return [*problems, *(entries if tail < 0 else entries[max(0, len(entries) - tail) :])]

    async def _start_readers(self) -> dict[asyncio.Future[None], Node]:
        """Start reading the new nodes. Each future is done when its node has sent its existing entries."""
        started: dict[asyncio.Future[None], Node] = {}
        for node in await self._nodes():
            if node.id not in self._readers:
                ready = asyncio.get_running_loop().create_future()
                self._readers[node.id] = asyncio.create_task(self._keep_reading(node, ready))
                started[ready] = node
        return started

    async def _keep_reading(self, first: Node, ready: asyncio.Future[None]) -> None:
        node: Node | None = first
        reported = ""

        async def read(one: Node) -> str:
            nonlocal reported
            async with aclosing(self._read(one)) as batches:
                async for lines in batches:
                    reported = ""
                    await self._put(lines, ready)
            return ""

        while node is not None:
            if (problem := (await ask_each([node], read)).get(node.id, "")) not in ("", reported):
                reported = problem
                await self._put([Line(node, problem)], ready)
            if not self._request.follow:
                return
            await asyncio.sleep(RETRY_INTERVAL)
            node = next((one for one in await self._nodes() if one.id == first.id), None)
        del self._readers[first.id]

    async def _read(self, node: Node) -> AsyncGenerator[list[Line]]:
        """Yield the node's existing entries as one batch, and then its later ones."""
        request = replace(self._request, since=self._since.get(node.id, self._request.since))
        entries = deque[AccessEntry](maxlen=MAX_EXISTING)
        live = False
        async with open_call(self._open_stream, node, READ, request) as stream:
            while request.follow or not live:
                reply = await stream.reply()
                entries += filter(request.selects, reply.entries)
                live = live or reply.live
                if live:
                    resume = self._since.get(node.id, request.since)
                    self._since[node.id] = max([resume, *(entry.at + 1 for entry in entries)])
                    yield [Line(node, entry) for entry in entries]
                    entries.clear()

    async def _put(self, lines: list[Line], ready: asyncio.Future[None]) -> None:
        if self._existing is not None and not ready.done():
            self._existing += lines
            ready.set_result(None)
        else:
            await self._later.put(lines)
