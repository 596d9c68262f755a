"""A fake of the routes' proxy. It matches, holds and tracks requests, but applies no other options."""

import asyncio
from bisect import bisect_left
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Collection, Mapping, Set
from dataclasses import replace

from swarmpy.features.routes.port.proxy import ProxyError
from swarmpy.model.labels.routes import best_host
from swarmpy.model.route_probes import Answer, Probe
from swarmpy.model.routes import CANARY_SUFFIX, Backend, Certificates, ProxyConfig, Server
from swarmpy.model.streams.access_log import CLIENT_LEFT, HELD_TOO_LONG, NO_ROUTE, NO_TASK, AccessEntry
from swarmpy.model.streams.traffic import (
    BUCKETS,
    LATENCY_BOUNDS_MS,
    STATUS_CLASSES,
    Counts,
    Outcomes,
    PoolTraffic,
    TaskTraffic,
    Versions,
)

POLL_INTERVAL = 0.1
LOG_LINES = 2500
"""About as many as the real proxy keeps."""
TRANSFER_PATH = "/download"
"""Requests for this path are transfers of known length."""


class SimProxy:
    """Implements `Proxy` and `ProxyHost`. Like the real one, it outlives the agent that drives it."""

    def __init__(self) -> None:
        self.config: ProxyConfig | None = None
        """None while there is no process."""
        self.certificates = Certificates()
        self.error = ""
        """If set, `apply` fails with it."""
        self.statuses: dict[str, int] = {}
        """What tasks answer instead of 200, by task ID."""
        self.hanging: set[str] = set()
        """The IDs of the tasks that never answer."""
        self.unreachable: set[str] = set()
        """The addresses that answer no probe."""
        self.ask: Callable[[str], int | None] | None = None
        """If set, it returns the HTTP status of the task at an address.

        It returns 0 if the task hangs, and None if the connection fails.
        """
        self._in_progress: list[AccessEntry] = []
        self._streams: list[AccessEntry] = []
        self._log: list[AccessEntry] = []
        self._totals: dict[str, Versions] = {}
        self._task_totals: dict[str, Outcomes] = {}
        self._pool_totals: dict[tuple[str, str], Outcomes] = {}
        self._received = Counter[str]()
        self._task_at: dict[tuple[str, int], str] = {}
        """By address and port, the ID of the task that was last configured there."""
        self._turns = Counter[tuple[str, str]]()

    def in_use(self) -> bool:
        """See `ProxyHost.in_use`."""
        return self.is_running()

    def open(self) -> SimProxy:
        """See `ProxyHost.open`."""
        return self

    def is_running(self) -> bool:
        """See `Proxy.is_running`."""
        return self.config is not None

    async def apply(self, namespace: str, config: ProxyConfig) -> Mapping[str, str]:
        """See `Proxy.apply`."""
        if self.error:
            raise ProxyError(self.error)
        self.config, self.certificates = config, config.certificates or self.certificates
        for servers in self._pools().values():
            self._task_at.update({(one.address, one.port): one.task_id for one in servers})
        return {}

    async def probe(self, namespace: str, addresses: Collection[str], timeout: float) -> frozenset[str]:
        """See `Proxy.probe`."""
        if self.unreachable.intersection(addresses):
            await asyncio.sleep(timeout)
        return frozenset(addresses) - self.unreachable

    async def busy_tasks(self) -> frozenset[str]:
        """See `Proxy.busy_tasks`."""
        entries = self._in_progress + self._streams
        standby = {server.task_id for backend in self._backends() for server in backend.standby}
        return frozenset(entry.task_id for entry in entries if entry.task_id) - self._servers() - standby

    async def transferring_tasks(self) -> frozenset[str]:
        """See `Proxy.transferring_tasks`."""
        transfers = {entry.task_id for entry in self._in_progress if entry.path == TRANSFER_PATH}
        return await self.busy_tasks() & (transfers - self.hanging)

    async def busy_pools(self) -> frozenset[str]:
        """See `Proxy.busy_pools`."""
        backends = (self._match(entry.host, entry.path) for entry in self._in_progress)
        return frozenset(backend.name for backend in backends if backend and backend.held_until)

    def _servers(self) -> set[str]:
        return {server.task_id for pool in self._pools().values() for server in pool}

    def _pools(self) -> dict[str, tuple[Server, ...]]:
        return {name: servers for backend in self._backends() for name, servers in backend.pools.items()}

    async def counters(self) -> Mapping[str, Versions]:
        """See `Proxy.counters`."""
        return {one.service: self._totals.get(one.service, Versions()) for one in self._backends()}

    async def task_counters(self, task_ids: Set[str] | None = None) -> Mapping[str, TaskTraffic]:
        """See `Proxy.task_counters`."""
        before = int((asyncio.get_running_loop().time() - 1) * 1e9)
        servers = self._servers()
        waiting = Counter(one.task_id for one in self._in_progress if one.at <= before)
        return {
            key: TaskTraffic(self._task_totals.get(key, Outcomes()), waiting[key])
            for key in sorted(servers | self._task_totals.keys())
            if task_ids is None or key in task_ids
        }

    async def pool_counters(self) -> Mapping[str, PoolTraffic]:
        """See `Proxy.pool_counters`."""
        tasks = await self.task_counters()
        pools = {name: PoolTraffic({}, self._received[name], not one) for name, one in self._pools().items()}
        for (name, key), total in self._pool_totals.items():
            if name in pools and key in tasks:
                pools[name].tasks[key] = TaskTraffic(total, tasks[key].waiting)
        return pools

    async def ask_task(self, probe: Probe) -> Answer:
        """See `Proxy.ask_task`."""
        task_id = self._task_at.get((probe.address, probe.port), "")
        status = self._status(task_id)
        if status == 0:
            await asyncio.Event().wait()
        return Answer(status) if status else Answer(error="connection refused")

    def _status(self, task_id: str) -> int | None:
        if self.ask is None:
            return 0 if task_id in self.hanging else self.statuses.get(task_id, 200)
        return self.ask(next((key[0] for key, one in self._task_at.items() if one == task_id), ""))

    def _count_task(self, pool: str, task_id: str, outcome: Outcomes) -> None:
        self._pool_totals[pool, task_id] = self._pool_totals.get((pool, task_id), Outcomes()) + outcome
        if task_id in self._servers():
            self._task_totals[task_id] = self._task_totals.get(task_id, Outcomes()) + outcome

    async def access_log(self, *, follow: bool) -> AsyncGenerator[AccessEntry]:
        """See `Proxy.access_log`."""
        sent = max(len(self._log) - LOG_LINES, 0)
        while follow or sent < len(self._log):
            if sent < len(self._log):
                sent += 1
                yield self._log[sent - 1]
            else:
                await asyncio.sleep(0.1)

    async def stop(self) -> None:
        """See `Proxy.stop`."""
        self.config, self.certificates, self._log, self._totals = None, Certificates(), [], {}
        self._task_totals = {}

    def _backends(self) -> tuple[Backend, ...]:
        return self.config.backends if self.config else ()

    def _match(self, host: str, path: str) -> Backend | None:
        best = best_host(host, {route.host for one in self._backends() for route in one.routes})
        of_host = (one for one in self._backends() if any(route.host == best for route in one.routes))
        matching = (one for one in of_host if one.route.takes(path))
        return max(matching, key=lambda one: len(one.route.path), default=None)

    async def _hold(self, host: str, path: str, *, preview: bool) -> tuple[Backend | None, str, bool]:
        """Wait until the request's backend has a task, or the route's hold timeout expires.

        Return the backend and the result of `_pick`.
        """
        clock = asyncio.get_running_loop().time
        began = clock()
        while backend := self._match(host, path):
            if self.config and self.config.refusing:
                raise ConnectionResetError
            task_id, is_canary = self._pick(backend, preview=preview)
            if (task_id and clock() >= backend.held_until) or clock() >= began + backend.route.hold_timeout:
                return backend, task_id, is_canary
            await asyncio.sleep(POLL_INTERVAL)
        return None, "", False

    async def stream(self, host: str) -> None:
        """Keep a WebSocket open until the proxy closes it."""
        _, task_id, _ = await self._hold(host, "/", preview=False)
        entry = AccessEntry(0, "192.0.2.1", "GET", host, "/", 101, 0, 0, task_id=task_id)
        self._streams.append(entry)
        try:
            while task_id and self.config:
                if (backend := self._match(host, "/")) and not any(backend.pools.values()):
                    return
                await asyncio.sleep(POLL_INTERVAL)
        finally:
            self._streams.remove(entry)

    def _pick(self, backend: Backend, *, preview: bool) -> tuple[str, bool]:
        """Return the task for a request, or "", and whether it is a canary."""
        share = backend.share
        is_canary = share >= 0 and (preview or self._turn(backend, "share") * share % 100 < share)
        servers = backend.canary.servers if backend.canary and is_canary else backend.servers
        if self.ask is not None:  # the real proxy tries the next task if it gets no connection
            servers = tuple(one for one in servers if self.ask(one.address) is not None)
        turn = self._turn(backend, "canary" if is_canary else "stable")
        return servers[turn % len(servers)].task_id if servers else "", is_canary

    def _turn(self, backend: Backend, kind: str) -> int:
        self._turns[backend.name, kind] += 1
        return self._turns[backend.name, kind]

    async def request(
        self,
        host: str,
        path: str = "/",
        seconds: float = 0.0,
        *,
        preview: bool = False,
        client: str = "192.0.2.1",
    ) -> AccessEntry:
        """Serve a client's request that takes `seconds`. Raises ConnectionError if it gets no answer."""
        if self.config is None or self.config.refusing:
            raise ConnectionRefusedError
        began = int(asyncio.get_running_loop().time() * 1e9)
        if matched := self._match(host, path):
            self._received[matched.name] += 1
        backend, task_id, is_canary = await self._hold(host, path, preview=preview)
        if task_id:
            status = self._status(task_id) or 0
        elif backend:
            status = 503
        else:
            status = 404
        service = backend.service if backend else ""
        reason = "" if task_id else _why_unserved(backend)
        entry = AccessEntry(began, client, "GET", host, path, status, 0, 0, service, task_id, reason)
        pool = backend.name if backend else ""
        if is_canary:
            pool += CANARY_SUFFIX
        self._count_task(pool, task_id, Outcomes())
        self._in_progress.append(entry)
        try:
            await (asyncio.Event().wait() if status == 0 else asyncio.sleep(seconds))
        except asyncio.CancelledError:  # the client gave up
            self._count_task(pool, task_id, Outcomes(1, unanswered=1))
            self._log.append(_ended(replace(entry, status=400, reason=CLIENT_LEFT)))
            raise
        finally:
            self._in_progress.remove(entry)
        self._count_task(pool, task_id, Outcomes(1, errors=int(status >= 500)))
        self._log.append(_ended(entry))
        if backend:
            counts = _counted(entry, seconds)
            added = Versions(canary=counts) if is_canary else Versions(stable=counts)
            self._totals[backend.service] = self._totals.get(backend.service, Versions()) + added
        return entry


def _ended(entry: AccessEntry) -> AccessEntry:
    return replace(entry, duration_ms=round(asyncio.get_running_loop().time() * 1e3 - entry.at / 1e6))


def _why_unserved(backend: Backend | None) -> str:
    if backend is None:
        return NO_ROUTE
    return HELD_TOO_LONG if backend.route.hold_timeout else NO_TASK


def _counted(entry: AccessEntry, seconds: float) -> Counts:
    values = [0] * (len(STATUS_CLASSES) + BUCKETS)
    values[entry.status // 100 - 1] = 1
    values[len(STATUS_CLASSES) + bisect_left(LATENCY_BOUNDS_MS, seconds * 1000)] = int(bool(entry.task_id))
    return Counts.of(values)
