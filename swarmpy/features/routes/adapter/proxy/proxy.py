"""The `Proxy` port on HAProxy.

Hosts, servers, versions, shares and certificates change through the runtime API. Any other change is a
reload, after which the old worker only finishes its requests. The files always hold the whole state, and the
running process is compared with them, so a restarted daemon adopts it without a reload. A reload also
executes the program again, which is how an update of HAProxy or of its libraries takes effect.
"""

import asyncio
import logging
import time
from collections import Counter, deque
from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Mapping, Set
from contextlib import aclosing, suppress
from pathlib import Path

from msgspec.structs import replace

from swarmpy.adapters.linux import http_probe
from swarmpy.features.routes.adapter.proxy import (
    access_log,
    backends,
    certificates,
    challenges,
    hosts,
    lent_slots,
    reachability,
    runtime,
    versions,
)
from swarmpy.features.routes.adapter.proxy import config as files
from swarmpy.features.routes.adapter.proxy.counters import RequestTotals
from swarmpy.features.routes.adapter.proxy.lost_tasks import abort_connections
from swarmpy.features.routes.adapter.proxy.process import MasterProcess
from swarmpy.features.routes.adapter.proxy.refusal import Refusal
from swarmpy.features.routes.adapter.proxy.servers import (
    ServerReading,
    Waits,
    is_idle,
    parse_pools,
    read_servers,
)
from swarmpy.features.routes.adapter.proxy.sessions import Sessions
from swarmpy.features.routes.adapter.proxy.syntax import word
from swarmpy.features.routes.adapter.proxy.writer import ConfigWriter, Written
from swarmpy.features.routes.port.proxy import ProxyError
from swarmpy.host.processes import replaced_files
from swarmpy.model.route_probes import Answer, Probe
from swarmpy.model.routes import CANARY_SUFFIX, NO_REQUESTS, Backend, ProxyConfig, Server, changed_backends
from swarmpy.model.streams.access_log import AccessEntry
from swarmpy.model.streams.traffic import PoolTraffic, TaskTraffic, Versions

logger = logging.getLogger(__name__)

LOAD_TIMEOUT = 30.0
POLL_INTERVAL = 0.02
MAX_SILENCE = 20.0
"""Seconds for which a running process may fail to answer before it is replaced."""
UPDATE_INTERVAL = 5.0
"""Seconds between checks for a replaced program or library."""
UPDATE_RETRY_INTERVAL = 60.0
RETIREMENT_INTERVAL = 5.0
KEPT_LOG_LINES = 2000
"""Lines of the access log that are carried over a reload."""
MAX_LISTED_POOLS = 16
"""Pools whose servers are listed one by one. For more, one listing of all servers is cheaper."""
_SHOW_BACKENDS = "show stat -1 2 -1"
_SHOW_LOG = f"show events {access_log.RING}"


class HAProxy:
    """Runs HAProxy with its files in `directory`, which must be on a tmpfs."""

    def __init__(self, directory: Path) -> None:
        self._process = MasterProcess(directory)
        self._worker_socket = directory / files.WORKER_SOCKET
        self._lock = asyncio.Lock()
        self._writer = ConfigWriter(self._process)
        self._written: Written | None = None
        self._synced: tuple[ProxyConfig, int] | None = None
        """The configuration whose servers the current worker has, and that worker's PID."""
        self._maps: dict[str, tuple[int, Mapping[str, str]]] = {}
        """By map, the worker in which it was last set, and its entries there."""
        self._retired: dict[int, set[runtime.ServerKey]] = {}
        """By worker, the servers that are no longer wanted but still have connections."""
        self._sessions = Sessions(self._process.socket)
        self._epoch = 0.0
        """See `files.holds`."""
        self._lost = frozenset[str]()
        self._refusal = Refusal()
        self._silent_since: float | None = None
        self._totals = RequestTotals(directory)
        self._earlier_log = deque[str](maxlen=KEPT_LOG_LINES)
        self._replaced = frozenset[str]()
        self._next_update_check = 0.0
        self._next_retirement = 0.0
        self._waits = Waits()
        self._idle_pools: tuple[object, Mapping[str, PoolTraffic]] = None, {}
        self._certified: tuple[Mapping[str, str], int] | None = None
        """The certificates that the current worker has, and its PID."""
        self._mapped: tuple[hosts.Maps, int] | None = None
        """The maps of hosts that the current worker has, and its PID."""
        self._lending: tuple[int, asyncio.Task[None]] | None = None
        """The current worker's PID, and the task that tells it which slots the old workers use."""

    async def apply(self, namespace: str, config: ProxyConfig) -> Mapping[str, str]:
        """See `Proxy.apply`."""
        async with self._lock:
            if self._refusal.needs_update(config.refused_ports):
                await _in_thread(lambda: self._refusal.update(namespace, config.refused_ports))
            running = self._process.runs_in(namespace)
            if not running or self._written is None:
                await _in_thread(self._process.prepare)
                self._writer.forget()
            if not running or self._written is None or self._written.config != config:
                self._epoch = time.time() - asyncio.get_running_loop().time()
                self._written = await _in_thread(lambda: self._writer.write(config, self._epoch))
            _, generation, stored, host_maps = self._written
            worker = await self._identify_unless_hung() if running else None
            if worker is None:
                await self._start(namespace, generation)
                worker = await self._identify()
            pid, loaded = worker
            self._lend_slots(pid)
            try:
                if loaded != generation or not await self._sync_hosts(pid, stored.paths, host_maps):
                    await self._reload(generation)
                    self._certified = (stored.paths, (await self._identify())[0])
            except ProxyError:
                with suppress(ProxyError):  # a refused configuration must not keep stopped tasks in use
                    await self._sync_servers(config, pid)
                raise
            await self._follow_updates(generation)
            if self._synced != (config, pid) or any(self._retired.values()):
                await self._sync_servers(config, pid)
            if just_lost := config.lost - self._lost:
                await _in_thread(lambda: abort_connections(namespace, just_lost))
            self._lost = config.lost
            if config.refusing:
                await self._dismiss_clients()
            await self._retire_workers()
            return stored.unusable

    async def _sync_hosts(self, pid: int, paths: Mapping[str, str], maps: hosts.Maps) -> bool:
        """Update the worker's maps and certificates, and return whether it has them now. If not, it needs a
        reload.
        """
        if self._mapped != (maps, pid):
            self._mapped = None
            if not await hosts.sync(self._worker_socket, self._process.directory, maps):
                return False
            self._mapped = (maps, pid)
        if self._certified != (paths, pid) and await certificates.sync(self._process.directory, paths):
            self._certified = (paths, pid)
        return self._certified == (paths, pid)

    async def _retire_workers(self) -> None:
        """Bound the number of old workers. `mworker-max-reloads` would also end ordinary requests."""
        now = asyncio.get_running_loop().time()
        if now >= self._next_retirement:
            self._next_retirement = now + RETIREMENT_INTERVAL
            with suppress(ProxyError, OSError):  # a worker may be exiting
                for pid in await self._sessions.retire_workers((await self._workers())[1:]):
                    self._process.end_worker(pid)

    async def _dismiss_clients(self) -> None:
        """Reset the client connections that were opened before the node began to refuse new ones, once that
        is due.

        Those clients may repeat a held request on another node. HAProxy 3 does not notice that they have
        left, and would also pass the request on if the partition ended. So HAProxy's sessions are ended as
        well.
        """
        if self._refusal.is_reset_due(has_busy_tasks=bool(await self.busy_tasks())):
            await _in_thread(self._refusal.reset_clients)
            for pid in await self._workers():
                await self._sessions.end_all(pid)
            self._refusal.finish_reset()

    async def probe(self, namespace: str, addresses: Collection[str], timeout: float) -> frozenset[str]:
        """See `Proxy.probe`."""
        return await asyncio.to_thread(reachability.probe, namespace, addresses, timeout)

    # ------------------------------------------------------------ the process

    def is_running(self) -> bool:
        """See `Proxy.is_running`."""
        return bool(self._process.pid())

    async def _start(self, namespace: str, generation: str) -> None:
        await _in_thread(self._process.kill)  # a leftover would keep its ports or its namespace
        self._synced = None
        self._maps = {}
        self._retired = {}
        self._silent_since = None
        await _in_thread(lambda: self._process.start(namespace))
        await self._wait_loaded(generation)
        logger.info("started HAProxy: pid=%d", self._process.pid())

    async def _identify(self) -> tuple[int, str]:
        """Return the current worker's PID and generation."""
        lines = await runtime.ask(self._worker_socket, "show info")
        info = dict(line.partition(": ")[::2] for line in lines if line.startswith(("Pid", "description")))
        if not info.get("Pid", "").isdigit():
            raise ProxyError("HAProxy closed the connection without an answer")
        return int(info["Pid"]), info.get("description", "")

    async def _identify_unless_hung(self) -> tuple[int, str] | None:
        """Return the worker's PID and generation, or None once it has not answered for MAX_SILENCE. Before
        that, a failure to answer raises ProxyError.
        """
        now = asyncio.get_running_loop().time()
        try:
            worker = await self._identify()
        except ProxyError:
            self._silent_since = self._silent_since or now
            if now - self._silent_since < MAX_SILENCE:
                raise
            return None
        self._silent_since = None
        return worker

    async def _follow_updates(self, generation: str) -> None:
        """Reload HAProxy after an update has replaced its program or libraries.

        The reload waits until two checks in a row find the same replaced files. A failure is only logged: the
        old worker still serves, and an error would hold up every rollout.
        """
        now = asyncio.get_running_loop().time()
        if now < self._next_update_check:
            return
        self._next_update_check = now + UPDATE_INTERVAL
        previous = self._replaced
        self._replaced = replaced_files((await self._identify())[0])
        if not self._replaced or self._replaced != previous:
            return
        try:
            await self._reload(generation)
            logger.info("reloaded HAProxy after an update: files=%s", ",".join(sorted(previous)))
        except ProxyError as error:
            self._next_update_check = now + UPDATE_RETRY_INTERVAL
            logger.warning("cannot reload HAProxy after an update: error=%s", error)

    async def _reload(self, generation: str) -> None:
        """Replace the worker.

        If HAProxy's program or libraries were updated, its configuration check runs first, because the master
        would not survive executing a program that cannot start. Otherwise the check is skipped, because it
        loads all certificates once more.
        """
        old_worker, _ = await self._identify()
        if replaced_files(old_worker):
            await _in_thread(self._process.check)
        log = await runtime.ask(self._worker_socket, _SHOW_LOG)
        await self._count()
        await self._count_tasks()
        reloads, _ = runtime.parse_reloads(await runtime.ask(self._process.socket, "show proc"))
        self._synced = None
        await _in_thread(self._process.reload)
        await self._wait_loaded(generation, reloads, old_worker)
        self._lend_slots((await self._identify())[0])
        self._earlier_log += log

    def _lend_slots(self, worker: int) -> None:
        """Begin to tell a new worker about the slots of `max-requests` that the others use."""
        if self._lending is not None and self._lending[0] == worker:
            return
        self._stop_lending()
        if self._written and lent_slots.unknown(self._written.config):
            self._lending = worker, asyncio.create_task(self._report_lent_slots(worker), name="lent-slots")

    def _stop_lending(self) -> None:
        if self._lending is not None:
            self._lending[1].cancel()
            self._lending = None

    async def _report_lent_slots(self, worker: int) -> None:
        clock = asyncio.get_running_loop().time
        began = clock()
        while self._written and self.is_running():
            with suppress(ProxyError):  # a worker may be exiting
                asked_at = time.time()
                sessions = await self._old_sessions(worker)
                entries = lent_slots.entries(self._written.config, sessions, asked_at)
                await self._set_map(worker, backends.LENT_FILE, entries)
                if not entries:
                    return
            pause = max(lent_slots.MIN_INTERVAL, lent_slots.BACKOFF * (clock() - began))
            await asyncio.sleep(min(pause, lent_slots.MAX_INTERVAL))

    async def _old_sessions(self, worker: int) -> list[str]:
        """Return the other workers' replies to `lent_slots.COMMANDS`. Raises ProxyError if a reply is missing
        or incomplete.
        """
        workers = await self._workers()
        others = [pid for pid in workers if pid != worker]
        replies = [await runtime.ask_worker(self._process.socket, pid, lent_slots.COMMANDS) for pid in others]
        if worker not in workers or not all(map(lent_slots.is_complete, replies)):
            raise ProxyError("an old worker has not listed its requests")
        return [line for reply in replies for line in reply]

    async def _wait_loaded(self, generation: str, reloads: int = 0, old_worker: int = 0) -> None:
        """Wait until the new worker and the master answer. The master ignores signals until then.

        `reloads` is the number of its reloads before this one, and `old_worker` the PID to be replaced.
        """
        try:
            async with asyncio.timeout(LOAD_TIMEOUT):
                while not await self._has_loaded(generation, old_worker):
                    if await self._has_failed(reloads):
                        await _in_thread(self._process.check)
                        raise ProxyError("HAProxy could not start a worker with the new configuration")
                    await asyncio.sleep(POLL_INTERVAL)
        except TimeoutError:
            raise ProxyError(f"HAProxy did not load its configuration within {LOAD_TIMEOUT:g} s") from None

    async def _has_loaded(self, generation: str, old_worker: int) -> bool:
        with suppress(ProxyError):
            pid, loaded = await self._identify()
            return loaded == generation and pid != old_worker and pid in await self._workers()
        return False

    async def _has_failed(self, reloads: int) -> bool:
        with suppress(ProxyError):
            count, failed = runtime.parse_reloads(await runtime.ask(self._process.socket, "show proc"))
            return failed and count > reloads
        return False

    async def _workers(self) -> list[int]:
        return runtime.parse_workers(await runtime.ask(self._process.socket, "show proc"))

    async def stop(self) -> None:
        """See `Proxy.stop`."""
        async with self._lock:
            self._stop_lending()
            self._written = None
            self._synced = None
            self._retired = {}
            self._earlier_log.clear()
            await _in_thread(self._refusal.lift)
            await _in_thread(self._process.remove)
            self._totals = RequestTotals(self._process.directory)

    # ------------------------------------------------------------ servers

    async def _sync_servers(self, config: ProxyConfig, worker: int) -> None:
        """Update the workers' servers. If `worker` still has the servers from the last call, only the pools
        that have changed are read.
        """
        synced = self._synced
        self._synced = None
        pools = None
        if synced is not None and synced[1] == worker:
            gone, added = changed_backends(synced[0].all_backends, config.all_backends)
            pools = {pool for backend in (*gone, *added) for pool in backend.pools}
            pools.update(pool for pool, _ in self._retired.get(worker, ()))
        else:
            worker, _ = await self._identify()  # there may have been a reload
        await self._set_map(worker, backends.HOLDS_FILE, files.holds(config, self._epoch))
        await self._set_map(worker, backends.STICKY_FILE, files.sticky_servers(config))
        if config.acme_tokens:
            await self._set_map(worker, challenges.TOKENS_FILE, challenges.tokens(config))
        retired = {worker: await self._set_servers(worker, config, _unless_many(pools))}
        for pid in await self._workers():
            if pid != worker:
                busy = await self._busy_servers(pid)
                retired[pid] = busy - _servers(config.all_backends, {pool for pool, _ in busy}).keys()
        await self._sessions.end_streams(config, retired)
        self._synced = (config, worker)
        self._retired = retired

    async def _set_map(self, pid: int, name: str, entries: Mapping[str, str]) -> None:
        path = str(self._process.directory / name)
        if self._maps.get(name) == (pid, entries):
            return
        self._maps.pop(name, None)
        present = runtime.parse_map(await runtime.ask_worker(self._process.socket, pid, [f"show map {path}"]))
        for command in versions.commands(path, present, entries):
            await runtime.ask_worker(self._process.socket, pid, [command])  # one may fill a line
        self._maps[name] = pid, entries

    async def _set_servers(
        self, pid: int, config: ProxyConfig, pools: Set[str] | None
    ) -> set[runtime.ServerKey]:
        """Give the current worker the servers of `pools` (None for all). Return the unwanted servers that it
        still has.

        The canaries' shares are set after servers are added and before others are removed, so that no request
        goes to a version without a server. The map of versions is set once the new servers exist, but before
        they get a weight and can answer a page.
        """

        async def run(*commands: str) -> list[str]:
            return await runtime.ask_worker(self._process.socket, pid, commands)

        wanted = _servers(config.all_backends, pools)
        show = ["show servers state"]
        if pools is not None:
            show = [f"show servers state {word(pool)}" for pool in sorted(pools)]
        listing = await run(*show)
        present = runtime.parse_servers(listing)
        weights = runtime.parse_weights(listing)
        shares = files.shares(config)
        additions: list[str] = []
        for key, (backend, server) in wanted.items():
            if key not in present:
                weights[key] = 0 if backend.versions else 1
                arguments = backends.server_arguments(backend, server)
                additions.append(f"add server {'/'.join(key)} {arguments} weight {weights[key]:d}")
                if backend.route.sticky:
                    additions.append(f"enable dynamic-cookie backend {key[0]}")
                if backends.is_checked(backend.route):
                    additions.append(f"enable health {'/'.join(key)}")
            if not present.get(key):
                additions.append(f"enable server {'/'.join(key)}")
        replies = await run(*additions)
        await self._set_map(pid, versions.MAP_FILE, versions.entries(config))
        commands = _weight_commands(weights, wanted)
        has_shares = pools is None or not pools.isdisjoint(shares)
        share_commands = await self._share_commands(pid, shares) if has_shares else []
        commands += share_commands
        for key in sorted(present.keys() - wanted.keys()):
            commands += [f"{verb} server {'/'.join(map(word, key))}" for verb in ("disable", "del")]
        if additions or commands:
            commands += _dequeue_commands(wanted)
            replies += await run(*commands)
            listing = await run(*show)
            present = runtime.parse_servers(listing)
            unweighted = _weight_commands(runtime.parse_weights(listing), wanted)
            in_use = {key for key, enabled in present.items() if enabled}
            unshared = share_commands and await self._share_commands(pid, shares)
            if in_use != wanted.keys() or unweighted or unshared:
                raise ProxyError(f"HAProxy did not accept a change of servers: {' '.join(replies)[:300]}")
        return present.keys() - wanted.keys()

    async def _share_commands(self, pid: int, shares: Mapping[str, int]) -> list[str]:
        """Return the commands that set `shares`. After a refused reload, a worker may have others too."""
        path = self._process.directory / files.SHARES_FILE
        lines = await runtime.ask_worker(self._process.socket, pid, [f"show map {path}"])
        return [
            f"set map {path} {word(name)} {wanted:d}"
            for name, share in runtime.parse_shares(lines).items()
            if share != (wanted := shares.get(name, NO_REQUESTS))
        ]

    async def _busy_servers(self, pid: int) -> set[runtime.ServerKey]:
        return {session.server for session in await self._sessions.read(pid)}

    async def busy_tasks(self) -> frozenset[str]:
        """See `Proxy.busy_tasks`."""
        busy: set[runtime.ServerKey] = set()
        for pid, retired in list(self._retired.items()):
            if retired:
                busy |= retired & await self._busy_servers(pid)
        return frozenset(server.rpartition(".")[0] for _, server in busy)

    async def transferring_tasks(self) -> frozenset[str]:
        """See `Proxy.transferring_tasks`."""
        servers = await self._sessions.transferring_servers(self._retired)
        return frozenset(server.rpartition(".")[0] for _, server in servers)

    async def busy_pools(self) -> frozenset[str]:
        """See `Proxy.busy_pools`."""
        held = files.holds(self._synced[0], self._epoch) if self._synced else {}
        busy: set[str] = set()
        if held:
            for pid in await self._workers():
                busy |= await self._sessions.busy_pools(pid, held.keys() - busy)
        return frozenset(busy)

    # ------------------------------------------------------------ reports

    async def _count(self) -> None:
        worker, _ = await self._identify()
        stats = await runtime.ask(self._worker_socket, _SHOW_BACKENDS)
        table = await runtime.ask(self._worker_socket, f"show table {backends.LATENCY_TABLE}")
        # If the worker has changed meanwhile, the replies may be cut short or come from the other worker.
        if (await self._identify())[0] == worker:
            by_key = runtime.parse_table(table)
            counts = runtime.parse_counters(stats, by_key)
            self._totals.record(
                worker, counts, {name: by_key.get(f"{backends.GAVE_UP}/{name}", 0) for name in counts}
            )

    async def counters(self) -> Mapping[str, Versions]:
        """See `Proxy.counters`. Requests that end in a worker from before a reload are not counted."""
        async with self._lock:
            if self._process.pid():
                if self._totals.has_waiting:
                    await self._count_tasks()
                await self._count()
            return self._totals.services

    async def _count_tasks(self, task_ids: Set[str] | None = None) -> list[ServerReading]:
        """Update the totals of all tasks, or at least of these, and return the readings."""
        worker, _ = await self._identify()
        pools = None if task_ids is None else _unless_many(self._pools_of(worker, task_ids))
        readings = await read_servers(
            worker, lambda command: runtime.ask(self._worker_socket, command), self._waits, pools
        )
        if (await self._identify())[0] != worker:
            return []
        self._totals.record_servers(readings, pools)
        return readings

    def _pools_of(self, worker: int, task_ids: Set[str]) -> set[str] | None:
        """Return the pools in which the worker has these tasks, or None if that is not known."""
        if self._synced is None or self._synced[1] != worker:
            return None
        pools = {pool for pool, name in self._retired.get(worker, ()) if name.rpartition(".")[0] in task_ids}
        for backend in self._synced[0].all_backends:
            for pool, servers in backend.pools_with_standby.items():
                pools.update([pool for server in servers if server.task_id in task_ids])
        return pools

    async def task_counters(self, task_ids: Set[str] | None = None) -> Mapping[str, TaskTraffic]:
        """See `Proxy.task_counters`."""
        async with self._lock:
            waiting = Counter[str]()
            if self._process.pid():
                for reading in await self._count_tasks(task_ids):
                    waiting[reading.task_id] += reading.waiting
            totals = self._totals.tasks
            keys = totals.keys() if task_ids is None else totals.keys() & task_ids
            return {key: TaskTraffic(totals[key], waiting[key]) for key in keys}

    async def pool_counters(self) -> Mapping[str, PoolTraffic]:
        """See `Proxy.pool_counters`."""
        async with self._lock:
            listing = await runtime.ask(self._worker_socket, _SHOW_BACKENDS)
            pools = parse_pools(listing)
            # Listing the servers costs in proportion to their number, and shows nothing new without requests.
            inputs = (self._synced, parse_pools(listing)) if self._synced and is_idle(listing) else None
            if inputs is not None and inputs == self._idle_pools[0]:
                return self._idle_pools[1]
            for reading in await self._count_tasks():
                pool = pools.get(reading.pool) or PoolTraffic()
                pool.tasks[reading.task_id] = TaskTraffic(self._totals.servers[reading.key], reading.waiting)
                pools[reading.pool] = replace(pool, streams=pool.streams + reading.streams)
            self._idle_pools = inputs, pools
            return pools

    async def ask_task(self, probe: Probe) -> Answer:
        """See `Proxy.ask_task`."""
        return await http_probe.ask(self._process.pid(), probe)

    async def access_log(self, *, follow: bool) -> AsyncGenerator[AccessEntry]:
        """See `Proxy.access_log`. Requests that end in a worker from before a reload are not logged."""
        for entry in filter(None, map(access_log.parse, list(self._earlier_log))):
            yield entry
        while follow or self._process.pid():
            async with aclosing(self._worker_log(follow=follow)) as lines:
                async for line in lines:
                    if parsed := access_log.parse(line):
                        yield parsed
            if not follow:
                return
            await asyncio.sleep(1)

    async def log_lines(self) -> list[str]:
        """Return the present access log without parsing it. Raises ProxyError."""
        async with self._lock:  # a reload moves lines from the worker to `_earlier_log`
            earlier = list(self._earlier_log)
        return earlier + await runtime.ask(self._worker_socket, _SHOW_LOG)

    async def _worker_log(self, *, follow: bool) -> AsyncGenerator[str]:
        """Yield the current worker's log. With `follow`, go on until another worker has replaced it."""
        if not follow:
            for line in await runtime.ask(self._worker_socket, _SHOW_LOG):
                yield line
            return
        with suppress(ProxyError):
            async with self._lock:
                pid, _ = await self._identify()
            async with aclosing(runtime.follow(self._worker_socket, _SHOW_LOG)) as lines:
                async for text in lines:
                    if text:
                        yield text
                    elif (await self._identify())[0] != pid:
                        return


def _unless_many(pools: Set[str] | None) -> Set[str] | None:
    return pools if pools is not None and len(pools) <= MAX_LISTED_POOLS else None


def _servers(
    candidates: Iterable[Backend], pools: Set[str] | None
) -> dict[runtime.ServerKey, tuple[Backend, Server]]:
    """Return the servers that `pools` (None for all) should have."""
    if pools is not None:
        names = {pool.removesuffix(CANARY_SUFFIX) for pool in pools}
        candidates = [backend for backend in candidates if backend.name in names]
    return {
        (pool, backends.server_name(server)): (backend, server)
        for backend in candidates
        for pool, servers in backend.pools_with_standby.items()
        if pools is None or pool in pools
        for server in servers
    }


def _weight_commands(
    present: Mapping[runtime.ServerKey, int], wanted: Mapping[runtime.ServerKey, tuple[Backend, Server]]
) -> list[str]:
    """Return the commands that take servers off standby, and then those that put others on it."""
    weights = sorted(((backends.weight(*wanted[key]), key) for key in wanted if key in present), reverse=True)
    return [f"set weight {'/'.join(key)} {weight:d}" for weight, key in weights if weight != present[key]]


def _dequeue_commands(wanted: Mapping[runtime.ServerKey, tuple[Backend, Server]]) -> list[str]:
    """Return the commands that make idle servers take requests from the queue of `max-requests`.

    Otherwise a server takes a queued request only when it finishes another. During an overload every request
    is queued, so an idle server would get none.
    """
    limits = ((key, backend.route.max_requests) for key, (backend, _) in wanted.items())
    return [f"set maxconn server {'/'.join(key)} {limit:d}" for key, limit in limits if limit]


async def _in_thread[T](job: Callable[[], T]) -> T:
    """Run `job` to its end even if the caller is cancelled, so that no two jobs overlap."""
    future = asyncio.ensure_future(asyncio.to_thread(job))
    try:
        return await asyncio.shield(future)
    except asyncio.CancelledError:
        await asyncio.gather(future, return_exceptions=True)
        raise
    except OSError as error:
        raise ProxyError(f"cannot run HAProxy: {error}") from None
