"""K-way merge of log streams by timestamp, with bounded buffers and bounded waiting.

An agent merges its tasks' logs, and the requesting manager merges the nodes' streams. Each channel thus
carries one ordered stream, and backpressure on it never holds back a line that the merge is waiting for.
"""

import asyncio
import heapq
from collections import deque
from collections.abc import AsyncIterator
from contextlib import suppress
from datetime import UTC, datetime

from swarmpy.model.syntax.timestamps import parse_timestamp

MAX_BUFFERED_ITEMS, MAX_BUFFERED_BYTES = 256, 1 << 18
"""A source's producer is blocked once it has buffered this much. A batch ends at the same size."""
WAIT_PER_ITEM = 0.001
"""Seconds of waiting that a source earns back per item. A long log stays in order; a trickle times out."""
_ENGINE_TIME_LENGTH = len("2006-01-02T15:04:05.000000000Z")


def sort_key(time: str) -> str:
    """Return a timestamp in the Engine's usual form, which sorts as text, or "" if it is invalid."""
    if len(time) == _ENGINE_TIME_LENGTH and time[-1] == "Z":
        return time
    seconds, nanos = divmod(parse_timestamp(time), 10**9)
    if not 0 < seconds < 1 << 37:
        return ""
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}.{nanos:09d}Z"


class Source[T]:
    """One input of a `LogMerge`. Its items keep their order, whatever their timestamps."""

    def __init__(self, merge: LogMerge[T], index: int) -> None:
        self._merge = merge
        self._index = index
        self._items: deque[tuple[str, T, int]] = deque()
        self._bytes = 0
        self._has_room = asyncio.Event()
        self.wait_left = merge.max_wait
        """Seconds for which this source may still delay the others."""

    async def put(self, time: str, item: T, size: int = 0) -> None:
        """Add an item of `size` bytes, waiting for buffer space. It is dropped if the merge is closed."""
        merge = self._merge
        while len(self._items) >= MAX_BUFFERED_ITEMS or self._bytes >= MAX_BUFFERED_BYTES:
            self._has_room.clear()
            await self._has_room.wait()
        if merge.closed:
            return
        key = sort_key(time)
        if not self._items:
            heapq.heappush(merge.heads, (key, self._index))
            merge.blocking.discard(self._index)
            merge.changed.set()
        self._items.append((key, item, size))
        self._bytes += size

    def release(self) -> None:
        """Stop waiting for this source, usually because it has delivered its existing lines."""
        self._merge.awaited.discard(self._index)
        self._merge.blocking.discard(self._index)
        self._merge.changed.set()

    def finish(self) -> None:
        """Declare that no more items follow. Idempotent."""
        self._merge.unfinished.discard(self._index)
        self.release()

    def pop(self) -> tuple[T, int]:
        """Remove the first item, which must be at the top of the merge's heap. Return it and its size."""
        merge = self._merge
        _, item, size = self._items.popleft()
        self._bytes -= size
        self._has_room.set()
        if self.wait_left < merge.max_wait:
            self.wait_left += WAIT_PER_ITEM
        if self._items:
            heapq.heapreplace(merge.heads, (self._items[0][0], self._index))
        else:
            self._leave_heap()
        return item, size

    def pop_all(self) -> list[T]:
        """Remove and return all items. No other source may have any."""
        items = [item for _, item, _ in self._items]
        self.discard()
        self.wait_left = min(self.wait_left + WAIT_PER_ITEM * len(items), self._merge.max_wait)
        self._leave_heap()
        return items

    def _leave_heap(self) -> None:
        merge = self._merge
        heapq.heappop(merge.heads)
        if self._index in merge.awaited:
            merge.blocking.add(self._index)

    def discard(self) -> None:
        """Drop the buffered items and unblock the producer."""
        self._items.clear()
        self._bytes = 0
        self._has_room.set()


class LogMerge[T]:
    """Merges `count` sources for one consumer.

    The oldest item is yielded once every awaited source has one buffered. A source is awaited until it is
    released or has delayed the others for `max_wait` seconds. After that its items pass as they arrive.
    """

    def __init__(self, count: int, max_wait: float) -> None:
        self.max_wait = max_wait
        self.sources = [Source(self, index) for index in range(count)]
        self.heads: list[tuple[str, int]] = []
        """Heap of (key of the first item, index) for the sources that have items."""
        self.unfinished = set(range(count))
        self.awaited = set(range(count))
        self.blocking = set(range(count))
        """The awaited sources that have no item."""
        self.changed = asyncio.Event()
        self.closed = False

    async def batches(self, *, backlog_only: bool = False) -> AsyncIterator[list[T]]:
        """Yield the items that are ready, until the buffers are empty and all sources have finished.

        No item waits for a batch to fill. With `backlog_only`, it is enough that no source is awaited.
        """
        pending = self.awaited if backlog_only else self.unfinished
        while self.heads or pending:
            if self.heads and not self.blocking:
                yield self._take_batch()
            else:
                await self._wait()

    def close(self) -> None:
        """Drop all present and future items, because the consumer has gone."""
        self.closed = True
        self.heads.clear()
        for source in self.sources:
            source.discard()

    def _take_batch(self) -> list[T]:
        if len(self.heads) == 1:  # nothing to merge, as on a node with one of the tasks
            return self.sources[self.heads[0][1]].pop_all()
        batch: list[T] = []
        total = 0
        while self.heads and not self.blocking:
            item, size = self.sources[self.heads[0][1]].pop()
            batch.append(item)
            total += size
            if len(batch) >= MAX_BUFFERED_ITEMS or total >= MAX_BUFFERED_BYTES:
                break
        return batch

    async def _wait(self) -> None:
        """Wait for a change. If items are held back meanwhile, charge the time to the blocking sources."""
        self.changed.clear()
        if not self.heads:
            await self.changed.wait()
            return
        clock = asyncio.get_running_loop().time
        started = clock()
        blocking = [self.sources[index] for index in sorted(self.blocking)]
        with suppress(TimeoutError):
            async with asyncio.timeout(min(source.wait_left for source in blocking)):
                await self.changed.wait()
        waited = clock() - started
        for source in blocking:
            source.wait_left -= waited
            if source.wait_left < WAIT_PER_ITEM:
                source.release()
