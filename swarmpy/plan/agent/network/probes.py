"""Failure detector for overlay peers.

Until the leader marks a dead node down, other nodes would keep sending it requests. So nodes probe each
other, and immediately remove an unresponsive peer from their own load balancers and DNS. Rescheduling its
tasks is left to the leader.

Healthy peers exchange keepalives, each of which acknowledges the last one received. A late peer is sent
probes instead, which it answers immediately. The packet rate is bounded however many peers there are, and
however many of them are late: with more peers, all times are longer.

Rules against false positives:

- Only a peer that has replied before can be lost, so a blocked port changes nothing.
- A late peer is probed faster, so a loss is decided on many probes.
- A peer is lost only while another one replies. If all are unresponsive, this node is the isolated one.
- Time during which this process was stalled does not count.
- A node that is isolated or late itself starts its counts again, and probes no peer faster.
"""

from collections.abc import Iterable, Mapping
from math import inf
from typing import NamedTuple

from msgspec import Struct, field
from msgspec.structs import replace

from swarmpy.model.network.tables import ESP_OVERHEAD, Endpoint, NetworkTable

PROBE_INTERVAL = 0.2
"""Seconds between probes of a healthy peer in a small cluster."""
MAX_PROBE_RATE = 25.0
"""Keepalives per second across all peers. With more than 5 peers, each is probed less often."""
MAX_PEERS = 256
"""Maximum peers probed by one node. Beyond that, it probes those that follow it in address order."""
FAST_PROBE_INTERVAL = 0.03
"""Minimum seconds between probes of a late peer."""
MAX_FAST_PEERS = 2
"""Late peers that are probed at that interval. More of them share the same packet rate."""
LATE_THRESHOLD = 0.1
"""Minimum seconds after which a reply is late. A tick that is later than this counts as a local stall."""
SILENCE_DELAY = 2.3
"""Seconds after the loss timeout at which a peer is silent. Unlike a loss, that needs no witness."""
MIN_MISSED_PROBES = 11
"""Unanswered probes that are also required before a peer is lost."""
RECOVERY_REPLIES = 5
"""Consecutive replies after which a lost peer has recovered."""
MIN_TICK_INTERVAL, MAX_TICK_INTERVAL = 0.01, 1.0
"""Bounds of the seconds between ticks. Keepalives are read only in a tick."""
TIMER_SLACK = 0.002
"""Seconds by which a timer may fire early."""


class Timing(NamedTuple):
    """The detector's times for a number of peers, in seconds."""

    interval: float
    """Between the probes of a healthy peer."""
    fast_interval: float
    """Between the probes of a late peer."""
    late: float
    """Without a reply, before a peer is late."""
    loss: float
    """Without a reply, before a peer is lost."""
    witness: float
    """Within which another peer must have replied. It is less than MIN_MISSED_PROBES take, so that the last
    reply before a local link failure is no witness.
    """


def timing(count: int) -> Timing:
    """Return the times for `count` peers. A loss takes 0.7 s with up to 5 peers, and 3.9 s with 49."""
    interval = max(PROBE_INTERVAL, count / MAX_PROBE_RATE)
    slack = max(LATE_THRESHOLD, interval / 5)
    fast_interval = FAST_PROBE_INTERVAL * slack / LATE_THRESHOLD
    return Timing(interval, fast_interval, interval + slack, interval + 5 * slack, 3 * slack)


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
        """Return the addresses of the peers that have replied before, but not for some seconds."""
        cutoff = now - self.skew - timing(len(self.peers)).loss - SILENCE_DELAY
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


def alive_until(sent_at: float, received_at: float, count: int) -> float:
    """Return the time until which an acknowledgement in a keepalive shows the peer to be alive.

    It is capped relative to `sent_at`, because a peer that no longer receives our packets keeps acknowledging
    an old sequence number.
    """
    return min(received_at, sent_at + timing(count).interval)


def tick(
    state: DetectorState,
    now: float,
    peers: Iterable[str],
    replies: Iterable[tuple[str, float]] = (),
    *,
    is_slow: bool = False,
) -> TickResult:
    """Advance the detector to `now`. `replies` holds (peer, time) for each reply since the last tick.

    `is_slow` means that this process has been late often.
    """
    was_stalled = now - state.wake_at > LATE_THRESHOLD
    skew = state.skew + now - state.wake_at if was_stalled else state.skew
    at = now - skew
    states = {key: state.peers.get(key) or Peer() for key in sorted(set(peers))}
    if not states:
        return TickResult(DetectorState(skew=skew), (), (), None)
    times = timing(len(states))
    for key, when in sorted(replies, key=lambda item: item[1]):
        if key in states:
            states[key] = _record_reply(states[key], when - skew)
    quiet_for = at - max(peer.last_reply for peer in states.values())
    doubts_itself = was_stalled or is_slow or quiet_for >= times.loss
    states = _detect_losses(states, at, times, is_witnessed=quiet_for <= times.witness and not doubts_itself)
    healthy = {
        key for key, peer in states.items() if not peer.lost and at - peer.last_reply < times.late - 1e-9
    }
    known = {key for key, peer in states.items() if peer.last_reply > -inf and not peer.lost}
    suspects = set() if doubts_itself else known - healthy
    fast_interval = max(times.fast_interval, FAST_PROBE_INTERVAL * len(suspects) / MAX_FAST_PEERS)
    intervals = {key: fast_interval if key in suspects else times.interval for key in states}
    due = {key for key, peer in states.items() if peer.last_probe + intervals[key] <= at + TIMER_SLACK}
    if any(states[key].last_probe > -inf for key in due - suspects):
        due |= states.keys() - suspects  # a peer that was late once would otherwise keep a wake-up of its own
    for key in due:
        states[key] = replace(states[key], last_probe=at, missed=states[key].missed + 1)
    if doubts_itself:
        states = {key: replace(peer, missed=0) for key, peer in states.items()}
    wakes = [peer.last_probe + intervals[key] for key, peer in states.items()]
    # A peer whose reply is due may become late before its next probe.
    wakes += [
        states[key].last_reply + times.late for key in healthy if at - states[key].last_reply > times.interval
    ]
    wake = min(max(now + MIN_TICK_INTERVAL, min(wakes) + skew), now + MAX_TICK_INTERVAL)
    return TickResult(
        state=DetectorState(states, skew, wake),
        probe=tuple(sorted(due - healthy)),
        keepalive=tuple(sorted(due & healthy)),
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


def _detect_losses(
    states: Mapping[str, Peer], at: float, times: Timing, *, is_witnessed: bool
) -> dict[str, Peer]:
    updated = dict(states)
    for key, peer in states.items():
        if at - peer.last_reply < times.loss:
            continue
        if peer.lost:
            updated[key] = replace(peer, streak=0)
        elif is_witnessed and peer.last_reply > -inf and _missed_probes(peer, at, times) >= MIN_MISSED_PROBES:
            updated[key] = replace(peer, lost=True, streak=0)
    return updated


def _missed_probes(peer: Peer, at: float, times: Timing) -> int:
    """Return the number of unanswered probes, excluding one that was only just sent."""
    return peer.missed if at - peer.last_probe >= times.fast_interval - 1e-9 else peer.missed - 1


# ---------------------------------------------------------------- effect on network tables


def exclude_lost_peers(table: NetworkTable, lost: frozenset[str]) -> NetworkTable:
    """Return `table` with the endpoints on lost peers marked as not serving.

    A service whose backends are all on lost peers keeps them, because they might still respond, unless it has
    a reachable canary with a share of the traffic.
    """
    if not lost or lost.isdisjoint({one.vtep for one in table.endpoints if one.serving or one.canary}):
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

    endpoints = [mask(one) if one.canary or one.vtep in lost else one for one in table.endpoints]
    return replace(table, endpoints=tuple(endpoints))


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
