"""Liveness and path MTU probes of overlay peers.

Drives `plan.agent.network.probes` with the node's `Prober`. Lost peers are passed to the reconciler, and
paths that drop full-size packets are logged.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from math import inf

from swarmpy.model.network.diagnostics import UnderlayPath, mtu_error_message
from swarmpy.model.network.tables import PROBE_PORT, NetworkTable
from swarmpy.plan.agent.network import probes as p
from swarmpy.ports import Entropy, NetworkError, Prober
from swarmpy.streams.lateness import slowdown
from swarmpy.streams.timers import coalesced

logger = logging.getLogger(__name__)

REPLY_TIMEOUT = 2.0
"""Seconds, beyond the probe interval, after which a reply is ignored."""
PATH_PROBE_INTERVAL = 0.25
"""Seconds between the packets of a path probe."""
PATH_PROBE_TIMEOUT = 2.0
"""Seconds before a path probe fails."""
PATH_RECHECK_INTERVAL = 60.0
"""Seconds before a failed path is probed again."""
BIND_RETRY_INTERVAL = 5.0
"""Seconds between attempts to bind the probe port."""
PEER_REFRESH_INTERVAL = 1.0
"""Seconds after which the peer list is recomputed even without a wake-up."""
MAX_CONCURRENT_PATH_PROBES = 32
"""Maximum number of paths probed at once."""
IDLE_INTERVAL = 3600.0
_SEQ_MODULUS = 2**64


class PeerMonitor:
    """Probes the other nodes on this node's networks.

    `local_address` returns this node's underlay address and `tables` its network tables. `on_lost_changed`
    receives the addresses of all lost peers whenever that set changes. `on_silent_changed` follows `silent`.
    """

    def __init__(
        self,
        prober: Prober,
        entropy: Entropy,
        local_address: Callable[[], str],
        tables: Callable[[], Mapping[str, NetworkTable]],
        on_lost_changed: Callable[[frozenset[str]], None],
        on_silent_changed: Callable[[], None] = lambda: None,
    ) -> None:
        self._prober = prober
        self._local_address = local_address
        self._tables = tables
        self._on_lost_changed = on_lost_changed
        self._on_silent_changed = on_silent_changed
        self.silent = frozenset[str]()
        """The addresses of the peers that have stopped replying, even if all have."""
        self.broken = frozenset[str]()
        """The addresses of the peers to which the overlay path is proven broken."""
        self._detector = p.DetectorState()
        self._seq = int.from_bytes(entropy.token(8))
        self._sent: dict[int, tuple[str, float]] = {}
        """Peer and send time, by sequence number."""
        self._peers: tuple[str, ...] = ()
        self._awaited = set[int]()
        """Sequence numbers that have had no direct reply."""
        self._replies: list[tuple[str, float]] = []
        self._path_waiters: dict[int, asyncio.Future[None]] = {}
        self._checked: dict[str, tuple[int, float]] = {}
        self._sizes: tuple[Mapping[str, NetworkTable], Mapping[str, int]] = {}, {}
        self._key = b""
        self._bound: tuple[str, bytes] | None = None
        self._bind_attempted_at = -inf
        self._wake = asyncio.Event()
        self._has_address = True
        self.problems: dict[str, str] = {}
        prober.set_reply_callback(self._on_reply)

    @property
    def lost(self) -> tuple[str, ...]:
        """The addresses of the lost peers."""
        return tuple(sorted(self._detector.lost))

    @property
    def responsive(self) -> frozenset[str]:
        """The addresses of the peers that have replied, and have not been `silent` since."""
        replied = frozenset(key for key, peer in self._detector.peers.items() if peer.last_reply > -inf)
        return replied - self.silent

    @property
    def is_bound(self) -> bool:
        """Whether the probe port is bound."""
        return self._bound is not None

    def set_key(self, key: bytes) -> None:
        """Set the cluster's probe key."""
        self._key = key
        self.wake_up()

    def accept_key(self, key: bytes) -> None:
        """Also accept this key (b"" for none), which other nodes use during a CA rotation."""
        self._prober.accept_key(key)

    def set_address_ready(self, ready: bool) -> None:
        """Put off binding the probe port while a new tunnel has yet to get its address."""
        if ready != self._has_address:
            self._has_address = ready
            self.wake_up()

    def wake_up(self) -> None:
        """Request a refresh of the peer list."""
        self._wake.set()

    async def run(self) -> None:
        """Probe until cancelled."""
        path_checker = asyncio.ensure_future(self._check_paths_loop())
        clock = asyncio.get_running_loop().time
        due = -inf
        try:
            while not path_checker.done():
                if self._wake.is_set() or clock() >= due:
                    self._wake.clear()
                    await self._bind()
                    self._peers = p.select_peers(self._local_address(), self._probe_sizes())
                    due = clock() + PEER_REFRESH_INTERVAL
                wake_at = self._tick()
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(wake_at):
                        await self._wake.wait()
            path_checker.result()
        finally:
            path_checker.cancel()
            await asyncio.gather(path_checker, return_exceptions=True)

    def _probe_sizes(self) -> Mapping[str, int]:
        """Return the full packet size by the address of each node in the tables."""
        tables = self._tables()
        if tables != self._sizes[0]:
            self._sizes = dict(tables), p.probe_sizes(tables)
        return self._sizes[1] if self._bound else {}

    # ------------------------------------------------------------ liveness probes

    async def _bind(self) -> None:
        now = asyncio.get_running_loop().time()
        wanted = (self._local_address(), self._key)
        if not all(wanted) or wanted == self._bound or now < self._bind_attempted_at + BIND_RETRY_INTERVAL:
            return
        if not self._has_address:
            return
        self._bind_attempted_at = now
        self._bound = None
        try:
            await self._prober.serve(wanted[0], PROBE_PORT, wanted[1])
        except NetworkError as error:
            self._report_problem("probes", str(error))
        else:
            self._bound = wanted
            self._bind_attempted_at = -inf
            self.problems.pop("probes", None)

    def _tick(self) -> float:
        now = asyncio.get_running_loop().time()
        for peer, seq, ago in self._prober.take_keepalive_replies():
            sent = self._sent.get(seq)
            if sent is not None and sent[0] == peer:
                self._replies.append((peer, p.alive_until(sent[1], now - ago, len(self._peers))))
        replies = self._replies
        self._replies = []
        previously_lost = self._detector.lost
        result = p.tick(self._detector, now, self._peers, replies, is_slow=slowdown() > 1)
        self._detector = result.state
        self._send(result, now)
        lost = result.state.lost
        if lost != previously_lost:
            for peer in sorted(lost - previously_lost):
                logger.warning(
                    "overlay peer unreachable, excluding its tasks from load balancing: peer=%s", peer
                )
            for peer in sorted(previously_lost - lost):
                logger.info("overlay peer reachable again: peer=%s", peer)
            self._on_lost_changed(lost)
        if (silent := result.state.silent(now)) != self.silent:
            self.silent = silent
            self._on_silent_changed()
        return result.wake_at or now + (
            IDLE_INTERVAL if self._bound or not self._key else BIND_RETRY_INTERVAL
        )

    def _send(self, result: p.TickResult, now: float) -> None:
        interval = p.timing(len(self._peers)).interval
        for seq in [key for key, (_, at) in self._sent.items() if at < now - interval - REPLY_TIMEOUT]:
            del self._sent[seq]
            self._awaited.discard(seq)
        for peer in result.probe:
            self._prober.send_probe(peer, self._expect_reply(peer, now))
        for peer in result.keepalive:
            self._prober.send_keepalive(peer, self._expect_reply(peer, now), interval)

    def _expect_reply(self, peer: str, now: float) -> int:
        seq = self._next_seq()
        self._sent[seq] = (peer, now)
        self._awaited.add(seq)
        return seq

    def _next_seq(self) -> int:
        self._seq = (self._seq + 1) % _SEQ_MODULUS
        return self._seq

    def _send_probe(self, peer: str, size: int) -> int:
        seq = self._next_seq()
        self._prober.send_probe(peer, seq, size)
        return seq

    def _on_reply(self, peer: str, seq: int, _size: int) -> None:
        if seq in self._awaited and self._sent[seq][0] == peer:
            self._awaited.remove(seq)
            self._replies.append((peer, asyncio.get_running_loop().time()))
        waiter = self._path_waiters.pop(seq, None)
        if waiter is not None and not waiter.done():
            waiter.set_result(None)

    # ------------------------------------------------------------ path probes

    async def probe_paths(
        self, sizes: Mapping[str, int], timeout: float = PATH_PROBE_TIMEOUT
    ) -> list[UnderlayPath]:
        """Probe each peer in `sizes` with a small and a full-size packet."""
        peers = sorted(sizes)
        paths: list[UnderlayPath] = []
        for start in range(0, len(peers), MAX_CONCURRENT_PATH_PROBES):
            batch = peers[start : start + MAX_CONCURRENT_PATH_PROBES]
            paths += await asyncio.gather(*(self._probe_path(peer, sizes[peer], timeout) for peer in batch))
        return paths

    async def _probe_path(self, peer: str, size: int, timeout: float) -> UnderlayPath:
        small, full = await asyncio.gather(
            self._is_reachable(peer, 0, timeout), self._is_reachable(peer, size, timeout)
        )
        return UnderlayPath(peer, size, small or full, full)

    async def _is_reachable(self, peer: str, size: int, timeout: float) -> bool:
        reply: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        seqs: list[int] = []
        try:
            async with asyncio.timeout(timeout):
                while not reply.done():
                    seq = self._send_probe(peer, size)
                    self._path_waiters[seq] = reply
                    seqs.append(seq)
                    await asyncio.wait({reply}, timeout=PATH_PROBE_INTERVAL)
        except TimeoutError:
            return reply.done()
        finally:
            for seq in seqs:
                self._path_waiters.pop(seq, None)
        return True

    async def _check_paths_loop(self) -> None:
        """Probe each new path once, and failed paths periodically."""
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(coalesced(1.0))
            sizes = dict(self._probe_sizes())
            sizes.pop(self._local_address(), None)
            self._checked = {key: one for key, one in self._checked.items() if sizes.get(key) == one[0]}
            for stale_key in [key for key in self.problems if key not in {"probes", *map(_path_key, sizes)}]:
                del self.problems[stale_key]
            due = {
                key: size
                for key, size in sizes.items()
                if key not in self._checked or self._checked[key][1] <= loop.time()
            }
            if not due:
                continue
            for path in await self.probe_paths(due):
                self._checked[path.peer] = (
                    path.size,
                    inf if path.full else loop.time() + PATH_RECHECK_INTERVAL,
                )
                if path.small and not path.full:
                    self._report_problem(_path_key(path.peer), mtu_error_message(path.peer, path.size))
                elif path.full:
                    self.problems.pop(_path_key(path.peer), None)

    def _report_problem(self, key: str, message: str) -> None:
        if self.problems.get(key) != message:
            self.problems[key] = message
            logger.warning("overlay probe failed: error=%s", message)


def _path_key(peer: str) -> str:
    return f"path {peer}"
