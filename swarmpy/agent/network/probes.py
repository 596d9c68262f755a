"""The agent's questions to the other nodes of its networks, and what it makes of the answers.

It runs plan/agent/network/probes on the node's Prober: peers that are lost go to the network's worker, paths that
are too narrow are said. What does not belong here: rules (plan/agent/network/probes), sockets (adapters/prober).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from math import inf

from swarmpy.model.diagnostics import UnderlayPath
from swarmpy.model.network_tables import NetworkTable
from swarmpy.plan.agent.network import probes as p
from swarmpy.ports import Entropy, NetworkError, Prober

logger = logging.getLogger(__name__)

REPLY_TIMEOUT = 2.0
"""Seconds after which an answer says nothing any more."""
PATH_PROBE_INTERVAL = 0.25
"""Seconds between two tries of a path."""
PATH_PROBE_TIMEOUT = 2.0
"""Seconds for the trial of a path."""
PATH_RECHECK_INTERVAL = 60.0
"""Seconds until a path that is too narrow, or does not answer, is tried again."""
BIND_RETRY_INTERVAL = 5.0
"""Seconds until a port that could not be had is asked for again."""
PEER_REFRESH_INTERVAL = 1.0
"""Seconds after which whom to ask is worked out again, though nobody said that anything changed."""
MAX_CONCURRENT_PATH_PROBES = 32
"""Paths tried at the same time."""
IDLE_INTERVAL = 3600.0
_SEQ_MODULUS = 2**64


class PeerMonitor:
    """`local` is this node's underlay address, `tables` its networks, `changed` hears who is lost."""

    def __init__(
        self,
        prober: Prober,
        entropy: Entropy,
        local_address: Callable[[], str],
        tables: Callable[[], Mapping[str, NetworkTable]],
        on_lost_changed: Callable[[frozenset[str]], None],
    ) -> None:
        self._prober, self._local_address, self._tables, self._on_lost_changed = (
            prober,
            local_address,
            tables,
            on_lost_changed,
        )
        self._detector = p.DetectorState()
        self._seq = int.from_bytes(entropy.token(8))
        self._sent: dict[int, tuple[str, float]] = {}
        """Whom a number was sent to, and when."""
        self._peers: tuple[str, ...] = ()
        self._awaited = set[int]()
        """Those that nobody answered by itself."""
        self._replies: list[tuple[str, float]] = []
        self._path_waiters: dict[int, asyncio.Future[None]] = {}
        self._checked: dict[str, tuple[int, float]] = {}
        self._key = b""
        self._bound: tuple[str, bytes] | None = None
        self._bind_attempted_at = -inf
        self._wake = asyncio.Event()
        self.problems: dict[str, str] = {}
        prober.set_reply_callback(self._on_reply)

    @property
    def lost(self) -> tuple[str, ...]:
        """Addresses of nodes that are not heard any more."""
        return tuple(sorted(self._detector.lost))

    @property
    def is_bound(self) -> bool:
        """Whether it asks and answers."""
        return self._bound is not None

    def set_key(self, key: bytes) -> None:
        """The cluster's key."""
        self._key = key
        self.wake_up()

    def wake_up(self) -> None:
        """Something changed: look again, soon."""
        self._wake.set()

    async def run(self) -> None:
        """Work until cancelled."""
        path_checker = asyncio.ensure_future(self._check_paths_loop())
        clock, due = asyncio.get_running_loop().time, -inf
        try:
            while not path_checker.done():
                if self._wake.is_set() or clock() >= due:
                    self._wake.clear()
                    await self._bind()
                    self._peers = (
                        p.select_peers(self._local_address(), p.peer_addresses(self._tables()))
                        if self._bound
                        else ()
                    )
                    due = clock() + PEER_REFRESH_INTERVAL
                wake_at = self._tick()
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(wake_at):
                        await self._wake.wait()
            path_checker.result()
        finally:
            path_checker.cancel()
            await asyncio.gather(path_checker, return_exceptions=True)

    # ------------------------------------------------------------ questions

    async def _bind(self) -> None:
        now, wanted = asyncio.get_running_loop().time(), (self._local_address(), self._key)
        if not all(wanted) or wanted == self._bound or now < self._bind_attempted_at + BIND_RETRY_INTERVAL:
            return
        self._bind_attempted_at, self._bound = now, None
        try:
            await self._prober.serve(wanted[0], p.PORT, wanted[1])
        except NetworkError as error:
            self._report_problem("probes", str(error))
        else:
            self._bound, self._bind_attempted_at = wanted, -inf
            self.problems.pop("probes", None)

    def _tick(self) -> float:
        now = asyncio.get_running_loop().time()
        for peer, seq, ago in self._prober.take_keepalive_replies():
            sent = self._sent.get(seq)
            if sent is not None and sent[0] == peer:
                self._replies.append((peer, p.alive_until(sent[1], now - ago, len(self._peers))))
        replies, self._replies = self._replies, []
        previously_lost = self._detector.lost
        result = p.tick(self._detector, now, self._peers, replies)
        self._detector = result.state
        self._send(result, now)
        lost = result.state.lost
        if lost != previously_lost:
            for peer in sorted(lost - previously_lost):
                logger.warning(
                    "node at %s does not answer any more: its tasks get no traffic from here", peer
                )
            for peer in sorted(previously_lost - lost):
                logger.info("node at %s answers again", peer)
            self._on_lost_changed(lost)
        return result.wake_at or now + (
            IDLE_INTERVAL if self._bound or not self._key else BIND_RETRY_INTERVAL
        )

    def _send(self, result: p.TickResult, now: float) -> None:
        for seq in [key for key, (_, at) in self._sent.items() if at < now - REPLY_TIMEOUT]:
            del self._sent[seq]
            self._awaited.discard(seq)
        for peers, send in (
            (result.probe, self._prober.send_probe),
            (result.keepalive, self._prober.send_keepalive),
        ):
            for peer in peers:
                seq = self._next_seq()
                self._sent[seq] = (peer, now)
                self._awaited.add(seq)
                send(peer, seq)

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

    # ------------------------------------------------------------ paths

    async def probe_paths(
        self, sizes: Mapping[str, int], timeout: float = PATH_PROBE_TIMEOUT
    ) -> list[UnderlayPath]:
        """Try the ways to these peers with small and with full packets."""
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
        """Try each path once it is there, and those that failed now and then."""
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(1.0)
            sizes = p.probe_sizes(self._tables()) if self._bound else {}
            sizes.pop(self._local_address(), None)
            self._checked = {key: one for key, one in self._checked.items() if sizes.get(key) == one[0]}
            for stale_key in [key for key in self.problems if key not in {"probes", *map(_path_key, sizes)}]:
                del self.problems[stale_key]
            due = {key: size for key, size in sizes.items()
                   if key not in self._checked or self._checked[key][1] <= loop.time()}  # fmt: skip
            for path in await self.probe_paths(due) if due else ():
                self._checked[path.peer] = (
                    path.size,
                    inf if path.full else loop.time() + PATH_RECHECK_INTERVAL,
                )
                if path.small and not path.full:
                    self._report_problem(_path_key(path.peer), p.mtu_error_message(path.peer, path.size))
                elif path.full:
                    self.problems.pop(_path_key(path.peer), None)

    def _report_problem(self, key: str, message: str) -> None:
        if self.problems.get(key) != message:
            self.problems[key] = message
            logger.warning("%s", message)


def _path_key(peer: str) -> str:
    return f"path {peer}"
