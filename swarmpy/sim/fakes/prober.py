"""`ports.Prober` on a simulated underlay that delays packets and drops lost or oversized ones.

It implements the real adapter's contract in virtual time.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from math import inf

from swarmpy.model.network.dataplane import OverlayProbe
from swarmpy.ports import L2Endpoint, NetworkError, ReplyCallback

MIN_PROBE_SIZE = 64
RETRY_INTERVAL = 0.3
HEADER_BYTES = 28
"""Size of the IP and UDP headers, in bytes."""
KEEPALIVE_WINDOW = 1.0
"""Seconds after a peer's probe or keepalive during which it is expected to send another keepalive."""


class Underlay:
    """The network between simulated probers.

    `passes(source, target)` decides whether each packet is delivered. `delay` is the one-way latency in
    seconds, and `mtu` the maximum packet size.
    """

    def __init__(self, passes: Callable[[str, str], bool] = lambda _source, _target: True) -> None:
        self.passes = passes
        self.delay = 0.0005
        self.mtu = 1500
        self.listeners: dict[tuple[str, int], SimProber] = {}
        self.sent = 0


class SimProber:
    """`ports.Prober` on an `Underlay`."""

    def __init__(self, underlay: Underlay) -> None:
        self._underlay = underlay
        self._on_reply: ReplyCallback | None = None
        self._binding: tuple[str, int, bytes] | None = None
        self._other_key = b""
        self._offered_to = frozenset[str]()
        self._offers: dict[str, bool] = {}
        self._last_received: dict[str, tuple[int, float]] = {}
        self._piggybacked_replies: list[tuple[str, int, float]] = []

    def set_reply_callback(self, on_reply: ReplyCallback) -> None:
        """Set the callback for probe replies."""
        self._on_reply = on_reply

    async def serve(self, local: str, port: int, key: bytes) -> None:
        """Bind to `local` and `port`, replacing any previous binding."""
        await self.stop()
        if self._underlay.listeners.setdefault((local, port), self) is not self:
            raise NetworkError(f"cannot listen for overlay probes on {local}, UDP port {port}")
        self._binding = (local, port, key)

    def accept_key(self, key: bytes) -> None:
        """Also accept frames with this key (b"" for none)."""
        self._other_key = key

    def _accepts(self, address: str, port: int, key: bytes) -> bool:
        bound = self._binding
        return bound is not None and bound[:2] == (address, port) and key in (bound[2], self._other_key)

    def send_probe(self, peer: str, number: int, size: int = 0) -> None:
        """Send one probe."""
        if self._binding is None:
            return
        local, port, key = self._binding
        packet_size = max(size, MIN_PROBE_SIZE)
        self._transmit(
            local, peer, packet_size, lambda: self._receive_probe(peer, port, local, key, number, packet_size)
        )

    def send_keepalive(self, peer: str, number: int, interval: float = 0.0) -> None:
        """Send a probe whose reply may be piggybacked on the peer's next keepalive."""
        echo, when = self._last_received.get(peer, (0, -inf))
        window = max(KEEPALIVE_WINDOW, 2 * interval)
        if self._binding is None or asyncio.get_running_loop().time() - when > window:
            self.send_probe(peer, number)
            return
        local, port, key = self._binding

        def arrive() -> None:
            other = self._underlay.listeners.get((peer, port))
            if other is not None and other._accepts(peer, port, key):
                now = asyncio.get_running_loop().time()
                other._last_received[local] = number, now
                other._offers[local] = peer in self._offered_to
                other._piggybacked_replies.append((local, echo, now))

        self._transmit(local, peer, MIN_PROBE_SIZE, arrive)

    def take_keepalive_replies(self) -> Sequence[tuple[str, int, float]]:
        """Return (peer, number, age in seconds) for the replies piggybacked since the last call."""
        found = self._piggybacked_replies
        self._piggybacked_replies = []
        now = asyncio.get_running_loop().time()
        return [(peer, number, now - when) for peer, number, when in found]

    def _transmit(self, source: str, target: str, size: int, arrive: Callable[[], None]) -> None:
        underlay = self._underlay
        underlay.sent += 1
        if size + HEADER_BYTES <= underlay.mtu and underlay.passes(source, target):
            asyncio.get_running_loop().call_later(underlay.delay, arrive)

    def _receive_probe(self, peer: str, port: int, sender: str, key: bytes, number: int, size: int) -> None:
        other = self._underlay.listeners.get((peer, port))
        if other is not None and other._binding is not None and other._accepts(peer, port, key):
            reply_key = other._binding[2]
            other._last_received[sender] = number, asyncio.get_running_loop().time()
            self._transmit(
                peer,
                sender,
                MIN_PROBE_SIZE,
                lambda: self._receive_reply((sender, port, reply_key), peer, number, size),
            )

    def _receive_reply(self, binding: tuple[str, int, bytes], peer: str, number: int, size: int) -> None:
        if self._accepts(*binding) and self._on_reply is not None:
            self._on_reply(peer, number, size)

    def offer_takeover(self, peers: frozenset[str]) -> None:
        """See ports.Prober."""
        self._offered_to = peers

    def takeover_offers(self) -> frozenset[str]:
        """See ports.Prober."""
        return frozenset(peer for peer, offers in self._offers.items() if offers)

    async def stop(self) -> None:
        """Stop sending and answering probes."""
        if self._binding is not None:
            self._underlay.listeners.pop(self._binding[:2], None)
            self._binding = None
            self._last_received = {}
            self._offers = {}
            self._piggybacked_replies = []


class SimPathProber:
    """A path prober whose scenario decides which probes are `answered`. Without that, it sends none."""

    def __init__(self) -> None:
        self.answered: Callable[[OverlayProbe], bool] | None = None

    async def send_probes(
        self, probes: Sequence[OverlayProbe], timeout: float
    ) -> Mapping[OverlayProbe, bool]:
        """See ports.PathProber."""
        if self.answered is None:
            return {}
        results = dict.fromkeys(probes, False)
        for _ in range(round(timeout / RETRY_INTERVAL)):
            results = {probe: is_answered or self.answered(probe) for probe, is_answered in results.items()}
            if all(results.values()):
                break
            await asyncio.sleep(RETRY_INTERVAL)
        return results

    async def probe_overlay(
        self, namespace: str, source: L2Endpoint, targets: Sequence[L2Endpoint], size: int, timeout: float
    ) -> frozenset[L2Endpoint]:
        """Raise NetworkError."""
        raise NetworkError(f"cannot send probes in {namespace}: packets are not simulated")

    async def probe_dns(
        self, namespace: str, addresses: Sequence[str], name: str, timeout: float
    ) -> frozenset[str]:
        """Raise NetworkError."""
        raise NetworkError(f"cannot send DNS queries in {namespace}: packets are not simulated")

    async def lacks_engine_rules(self, *, fresh: bool) -> bool | None:
        """Return False: the simulated Engine installs no rules."""
        return False

    async def mesh_blockers(self) -> Sequence[str]:
        """Return nothing: there are no third-party firewalls."""
        return ()
