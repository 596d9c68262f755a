"""Failure detector for overlay peers.

Until the leader marks a dead node down, other nodes would keep sending it requests. So nodes probe each other
several times a second, and immediately remove an unresponsive peer from their own load balancers and DNS.
Rescheduling its tasks is left to the leader.

Healthy peers exchange keepalives, each of which acknowledges the last one received. A late peer is sent
probes instead, which it answers immediately.

Rules against false positives:

- Only a peer that has replied before can be lost, so a blocked port changes nothing.
- A late peer is probed faster, so a loss is decided on many probes.
- A peer is lost only while another one replies. If all are unresponsive, this node is the isolated one.
- Time during which this process was stalled does not count.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from math import ceil, inf

from msgspec import Struct, field
from msgspec.structs import replace

from swarmpy.model.network.tables import ESP_OVERHEAD, Endpoint, NetworkTable

PROBE_INTERVAL = 0.2
"""Seconds between probes of a healthy peer."""
MAX_PROBE_RATE = 160.0
"""Probes per second across all peers. With more than 32 peers, each is probed less often."""
MAX_PEERS = 256
"""Maximum peers probed by one node. Beyond that, it probes those that follow it in address order."""
FAST_PROBE_INTERVAL = 0.03
"""Seconds between probes of a late peer."""
LATE_THRESHOLD = 0.1
"""Seconds after which a reply is late. A tick that is later than this counts as a local stall."""
LOSS_TIMEOUT = 0.7
"""Seconds without a reply before a peer is lost."""
SILENCE_TIMEOUT = 3.0
"""Seconds without a reply before a peer is silent. Unlike a loss, that needs no witness."""
MIN_MISSED_PROBES = 11
"""Unanswered probes that are also required before a peer is lost."""
WITNESS_WINDOW = 0.3
"""Seconds within which another peer must have replied. Less than MIN_MISSED_PROBES * FAST_PROBE_INTERVAL, so
that the last reply before a local link failure is no witness.
"""
RECOVERY_REPLIES = 5
"""Consecutive replies after which a lost peer has recovered."""
MAX_BURST = 32
"""Maximum probes sent per tick."""
BURST_INTERVAL = 0.01
"""Seconds before the rest of a burst is sent."""
TIMER_SLACK = 0.002
"""Seconds by which a timer may fire early."""
COALESCE_WINDOW = 0.05
"""Seconds by which a keepalive may be sent early, together with others, to save wake-ups."""


class Peer(Struct, frozen=True, gc=False):
    """The state of one peer. Times exclude local stalls; -inf means never.

    `missed` counts probes since the last reply. `streak` counts consecutive replies while the peer is lost.
    """

    last_reply: float = -inf
    last_probe: float = -inf
    missed: int = 0
    streak: int = 0
    lost: bool = False


class DetectorState(Struct, frozen=True):
    """All peers by address. `skew` is the total seconds of local stalls; `wake_at` is when a tick is due."""

    peers: Mapping[str, Peer] = field(default_factory=dict)
    skew: float = 0.0
    wake_at: float = inf

    @property
    def lost(self) -> frozenset[str]:
        """The addresses of the lost peers."""
        return frozenset(key for key, peer in self.peers.items() if peer.lost)

    def silent(self, now: float) -> frozenset[str]:
        """Return the addresses of the peers that have replied before, but not for SILENCE_TIMEOUT."""
        cutoff = now - self.skew - SILENCE_TIMEOUT
        return frozenset(key for key, peer in self.peers.items() if -inf < peer.last_reply <= cutoff)


class TickResult(Struct, frozen=True):
    """The new state, the packets to send, and the time of the next tick (None if there are no peers)."""

    state: DetectorState
    probe: tuple[str, ...]
    """Peers that are new, late or lost."""
    keepalive: tuple[str, ...]
    wake_at: float | None


def select_peers(local_address: str, addresses: Iterable[str]) -> tuple[str, ...]:
    """Return the peers that the node at `local_address` probes."""
    others = sorted(set(addresses) - {local_address, ""})
    if len(others) <= MAX_PEERS:
        return tuple(others)
    after = [other for other in others if other > local_address]
    return tuple(sorted([*after, *others][:MAX_PEERS]))


def probe_interval(count: int) -> float:
    """Return the seconds between probes of each of `count` peers."""
    return max(PROBE_INTERVAL, count / MAX_PROBE_RATE)


def alive_until(sent_at: float, received_at: float, count: int) -> float:
    """Return the time until which an acknowledgement in a keepalive shows the peer to be alive.

    It is capped relative to `sent_at`, because a peer that no longer receives our packets keeps acknowledging
    an old sequence number.
    """
    return min(received_at, sent_at + probe_interval(count))


def tick(
    state: DetectorState, now: float, peers: Iterable[str], replies: Iterable[tuple[str, float]] = ()
) -> TickResult:
    """Advance the detector to `now`. `replies` holds (peer, time) for each reply since the last tick."""
    skew = state.skew
    if now - state.wake_at > LATE_THRESHOLD:
        skew += now - state.wake_at
    at = now - skew
    addresses = sorted(set(peers))
    interval = probe_interval(len(addresses))
    # Stagger many peers in groups so that there is always a recent witness. Probe a few together to save
    # wake-ups.
    groups = ceil(round(interval / PROBE_INTERVAL, 6))
    states = {
        key: state.peers.get(key) or Peer(last_probe=at - interval + index % groups * PROBE_INTERVAL)
        for index, key in enumerate(addresses)
    }
    for key, when in sorted(replies, key=lambda item: item[1]):
        if key in states:
            states[key] = _record_reply(states[key], when - skew)
    states = _detect_losses(states, at)
    due = sorted((peer.last_probe + _next_interval(peer, interval, at), key) for key, peer in states.items())
    horizon = at + (COALESCE_WINDOW if due and due[0][0] <= at + TIMER_SLACK else TIMER_SLACK)
    healthy = {key for key, peer in states.items() if _is_healthy(peer, interval, at)}
    if groups == 1 and any(when <= at + TIMER_SLACK for when, key in due if key in healthy):
        horizon = inf  # a peer that was late once would otherwise keep a wake-up of its own
    now_due = [key for when, key in due if when <= (horizon if key in healthy else at + TIMER_SLACK)][
        :MAX_BURST
    ]
    for key in now_due:
        states[key] = replace(states[key], last_probe=at, missed=states[key].missed + 1)
    wakes = [peer.last_probe + _next_interval(peer, interval, at) for peer in states.values()]
    # A peer whose reply is due may become late before its next probe.
    wakes += [
        peer.last_reply + interval + LATE_THRESHOLD
        for peer in states.values()
        if interval < at - peer.last_reply < interval + LATE_THRESHOLD
    ]
    wake = max(now + BURST_INTERVAL, min(wakes) + skew) if wakes else None
    return TickResult(
        state=DetectorState(states, skew, inf if wake is None else wake),
        probe=tuple(key for key in now_due if key not in healthy),
        keepalive=tuple(key for key in now_due if key in healthy),
        wake_at=wake,
    )


def _record_reply(peer: Peer, when: float) -> Peer:
    streak = peer.streak + 1 if peer.lost else 0
    recovered = streak >= RECOVERY_REPLIES
    return replace(
        peer,
        last_reply=max(peer.last_reply, when),
        missed=0,
        streak=0 if recovered else streak,
        lost=peer.lost and not recovered,
    )


def _detect_losses(states: Mapping[str, Peer], at: float) -> dict[str, Peer]:
    witnessed = any(at - peer.last_reply <= WITNESS_WINDOW for peer in states.values())
    updated: dict[str, Peer] = {}
    for key, peer in states.items():
        silence = at - peer.last_reply
        if peer.lost:
            updated[key] = replace(peer, streak=0) if silence > LOSS_TIMEOUT else peer
        elif (
            witnessed
            and peer.last_reply > -inf
            and silence >= LOSS_TIMEOUT
            and _missed_probes(peer, at) >= MIN_MISSED_PROBES
        ):
            updated[key] = replace(peer, lost=True, streak=0)
        else:
            updated[key] = peer
    return updated


def _missed_probes(peer: Peer, at: float) -> int:
    """Return the number of unanswered probes, excluding one that was only just sent."""
    return peer.missed if at - peer.last_probe >= FAST_PROBE_INTERVAL - 1e-9 else peer.missed - 1


def _next_interval(peer: Peer, interval: float, at: float) -> float:
    suspect = peer.last_reply > -inf and not peer.lost and not _is_healthy(peer, interval, at)
    return FAST_PROBE_INTERVAL if suspect else interval


def _is_healthy(peer: Peer, interval: float, at: float) -> bool:
    return not peer.lost and at - peer.last_reply < interval + LATE_THRESHOLD - 1e-9


# ---------------------------------------------------------------- effect on network tables


def exclude_lost_peers(table: NetworkTable, lost: frozenset[str]) -> NetworkTable:
    """Return `table` with the endpoints on lost peers marked as not serving.

    A service whose backends are all on lost peers keeps them, because they might still respond, unless it has
    a reachable canary with a share of the traffic.
    """
    if not any((one.serving or one.canary) and one.vtep in lost for one in table.endpoints):
        return table
    reachable = [one for one in table.endpoints if one.vtep not in lost]
    sharing = {entry.id for entry in table.services if entry.canary and entry.canary.percent}
    alive = {one.service_id for one in reachable if one.serving}
    only_canary = {one.service_id for one in reachable if one.canary and one.service_id in sharing} - alive

    def mask(one: Endpoint) -> Endpoint:
        if one.vtep not in lost:
            return replace(one, serving=True) if one.canary and one.service_id in only_canary else one
        excluded = one.service_id in alive or one.service_id in only_canary
        return replace(one, serving=False, canary=False) if excluded else one

    return replace(table, endpoints=tuple(mask(endpoint) for endpoint in table.endpoints))


def peer_addresses(tables: Mapping[str, NetworkTable]) -> frozenset[str]:
    """Return the underlay addresses of all nodes in `tables`."""
    addresses = {peer for table in tables.values() for peer in table.peers}
    addresses |= {node.vtep for table in tables.values() for node in table.nodes}
    addresses |= {endpoint.vtep for table in tables.values() for endpoint in table.endpoints}
    return frozenset(addresses - {""})


# ---------------------------------------------------------------- path MTU

VXLAN_OVERHEAD = 22
"""Bytes that VXLAN adds to the UDP payload: its own header and the inner Ethernet header. A probe that is
this much larger than an overlay packet has the same size on the wire.
"""


def probe_sizes(tables: Mapping[str, NetworkTable]) -> dict[str, int]:
    """Return the datagram size in bytes that must reach each peer unfragmented, by peer address."""
    sizes: dict[str, int] = {}
    for table in tables.values():
        size = table.mtu + VXLAN_OVERHEAD + (ESP_OVERHEAD if table.encrypted else 0)
        for peer in peer_addresses({table.id: table}):
            sizes[peer] = max(size, sizes.get(peer, 0))
    return sizes
