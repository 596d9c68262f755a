"""A node's kept logs. One thread of their own does all the work, in short steps."""

import asyncio
import errno
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from swarmpy.features.history.adapter.log_scan import Scan
from swarmpy.features.history.adapter.log_store import LogStore
from swarmpy.features.history.adapter.output_recorder import OutputRecorder
from swarmpy.features.history.plan.log_retention import RETENTION
from swarmpy.features.history.port.logs import Containers, Routed
from swarmpy.features.routes.port.proxy import ProxyError
from swarmpy.model.objects import HistoryPurge
from swarmpy.model.streams.kept_logs import Chunk, Holding, Query, SearchReply
from swarmpy.ports import Clock
lazy from swarmpy.features.history.adapter.request_recorder import RequestRecorder
lazy from swarmpy.features.history.plan.log_loss import by_node
lazy from swarmpy.features.routes.adapter.proxy.proxy import HAProxy

COPY_DELAY = 3 * 10**9
"""How long (ns) a new line may be on its way to a manager."""


class _Open(NamedTuple):
    store: LogStore
    output: OutputRecorder


class FileLogs:
    """Implements `KeptLogs` in `directory`. `proxy` returns the node's proxy, if it has one."""

    def __init__(self, directory: Path, clock: Clock, proxy: Callable[[], HAProxy | None]) -> None:
        self._directory = directory
        self._clock = clock
        self._proxy = proxy
        self._thread = ThreadPoolExecutor(1, "history")
        self._open: _Open | None = None
        self._requests: RequestRecorder | None = None
        self._reading_proxy = asyncio.Lock()
        self._searches = 0

    async def _run[T](self, job: Callable[[_Open], T]) -> T:
        def run() -> T:
            if self._open is None:
                store = LogStore(self._directory, self._clock)
                self._open = _Open(
                    store, OutputRecorder(store, self._directory / "cursors.json", self._clock)
                )
            return job(self._open)

        return await asyncio.get_running_loop().run_in_executor(self._thread, run)

    async def configure(self, limit: int, purges: Sequence[HistoryPurge]) -> None:
        """See `KeptLogs.configure`."""

        def apply(logs: _Open) -> None:
            logs.store.purge(purges)
            logs.store.limit = limit
            if not limit:
                logs.output.close()

        await self._run(apply)

    async def hold(self, engine_root: str, containers: Containers) -> None:
        """See `KeptLogs.hold`."""
        await self._run(lambda logs: logs.output.hold(engine_root, containers))

    async def record_output(self, engine_root: str, containers: Containers) -> None:
        """See `KeptLogs.record_output`."""
        if self._open is None or not self._open.output.is_quiet(containers):
            await self._run(lambda logs: logs.output.record(engine_root, containers))

    async def record_requests(self, routed: Routed) -> None:
        """See `KeptLogs.record_requests`."""
        proxy = self._proxy()
        if proxy is None or not proxy.is_running():
            self._requests = None
            return
        requests = self._requests = self._requests or RequestRecorder()
        with suppress(ProxyError):  # the routes report that themselves
            async with self._reading_proxy:
                ring = await proxy.log_lines()
                if requests.skip_if_unchanged(self._clock.now(), ring):
                    return
                totals = None
                if requests.needs_totals(ring):
                    counters = await proxy.counters()
                    totals = {name: (one.stable + one.canary).requests for name, one in counters.items()}
                    ring = await proxy.log_lines()  # so that it has all that was counted
                now = self._clock.now()
                await self._run(lambda logs: requests.record(logs.store, now, ring, totals, routed))

    async def copy(self, send: Callable[[list[Chunk]], Awaitable[None]]) -> bool:
        """See `KeptLogs.copy`."""
        if self._open is None or not self._open.store.has_uncopied:
            return False
        found = await self._run(lambda logs: logs.store.uncopied())
        if found:
            await send(list(found.values()))
            await self._run(lambda logs: logs.store.mark_copied(list(found)))
        return bool(found)

    async def add_copies(self, chunks: Sequence[Chunk]) -> None:
        """See `KeptLogs.add_copies`."""

        def add(logs: _Open) -> None:
            if not logs.store.limit:
                raise OSError(errno.EAGAIN, "the history is not running")
            if not logs.store.files.has_room():
                raise OSError(errno.ENOSPC, "the disk is nearly full")
            logs.store.add(chunks, needs_copy=False)

        await self._run(add)

    async def inventory(self) -> dict[int, list[Holding]]:
        """See `KeptLogs.inventory`."""

        def count(period: int, logs: _Open) -> list[Holding]:
            return by_node(logs.store.holdings(period, now - COPY_DELAY))

        now = self._clock.now()
        periods = await self._run(lambda logs: logs.store.files.periods())
        return {one: await self._run(partial(count, one)) for one in periods if one > now - RETENTION}

    async def search(self, query: Query) -> AsyncGenerator[SearchReply]:
        """See `KeptLogs.search`."""
        self._searches += 1
        try:
            now = self._clock.now()
            scan = await self._run(lambda logs: Scan(logs.store, query))
            survey = await self._run(
                lambda logs: scan.survey(now, logs.output.up_to_date(), logs.output.gaps)
            )
            tasks = await self._run(lambda logs: logs.output.unrecorded())
            unrecorded = {source.service: source for source in tasks if query.selects(source)}
            yield SearchReply(survey=replace(survey, unrecorded=list(unrecorded.values())))
            replies = scan.replies()
            while reply := await self._run(lambda _: next(replies, None)):
                yield reply
        finally:
            self._searches -= 1

    async def tidy(self) -> None:
        """See `KeptLogs.tidy`."""

        def tidy(logs: _Open) -> None:
            if not self._searches and logs.store.files.has_room():
                logs.store.compact()
            logs.store.expire()
            logs.store.enforce_limit()
            logs.output.save()

        await self._run(tidy)

    async def close(self) -> None:
        """See `KeptLogs.close`."""

        def close(logs: _Open) -> None:
            self._open = None
            logs.output.close()

        await self._run(close)
