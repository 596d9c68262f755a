"""Which other nodes still answer: questions to them, and what their silence means.

A machine that dies says nothing; until the leader misses it, every node would go on giving it requests. So
nodes ask each other, a few times a second, and take a peer that is silent out of their own balancers and
names at once. What belongs here: whom to ask and when, who counts as lost, what a network looks like without
them. What does not: sending (ports.Prober), moving tasks (that is the leader's, plan/liveness).

Peers that answer are greeted, and greet: each greeting answers the other's last one. As soon as one is late
it is asked instead, and answers at once.

The rules against false alarms:
- A peer is lost only if it was heard before: where the port is blocked, nothing changes.
- It is asked faster as soon as it is late, so that a loss is judged by many questions, not by a few.
- It is lost only while another one answers. Where all are silent it is we who are cut off: nothing changes.
- Time in which we did not get to work ourselves does not count.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from math import ceil, inf

from msgspec import Struct, field
from msgspec.structs import replace

from swarmpy.model.network_tables import Endpoint, NetworkTable

PORT = 7946
"""UDP port of questions and answers: the one that Swarm's nodes keep open for each other, so that existing
firewalls let it pass."""

PROBE_INTERVAL = 0.2
"""Seconds between two questions to a peer that answers."""
MAX_PROBE_RATE = 160.0
"""Questions a second to all peers together: with more than 32 peers each is asked less often."""
MAX_PEERS = 256
"""Peers that one node asks: with more, those that follow it in the order of their addresses."""
FAST_PROBE_INTERVAL = 0.03
"""Seconds between two questions to a peer whose answer is late."""
LATE_THRESHOLD = 0.1
"""Seconds after which the answer to a question asked in time is late; also how late we may be ourselves."""
LOSS_TIMEOUT = 0.7
"""Seconds of silence that mean loss..."""
MIN_MISSED_PROBES = 11
"""...if at least so many questions were asked in them."""
WITNESS_WINDOW = 0.3
"""Seconds within which somebody else must have answered. Less than MISSES * QUICK: when our own link dies,
the last answer that came through it vouches for nobody."""
RECOVERY_REPLIES = 5
"""Answers in succession that bring a lost peer back."""
MAX_BURST = 32
"""Questions sent at once, at most."""
BURST_INTERVAL = 0.01
"""Seconds until the rest of a burst."""
TIMER_SLACK = 0.002
"""Seconds by which a clock may wake us before the time that we asked for."""
COALESCE_WINDOW = 0.05
"""Seconds before its time at which a peer is greeted together with others: fewer wakes."""


class Peer(Struct, frozen=True, gc=False):
    """What is known of a peer. Times are our own working time; -inf for never. `missed`: questions since its
    last answer; `good`: answers in succession while it is lost."""

    last_reply: float = -inf
    last_probe: float = -inf
    missed: int = 0
    streak: int = 0
    lost: bool = False


class DetectorState(Struct, frozen=True):
    """All peers by address. `skew`: seconds of the clock in which we did not work; `wake`: when the next turn
    was due."""

    peers: Mapping[str, Peer] = field(default_factory=dict)
    skew: float = 0.0
    wake_at: float = inf

    @property
    def lost(self) -> frozenset[str]:
        """Addresses of the peers that are lost."""
        return frozenset(key for key, peer in self.peers.items() if peer.lost)


class TickResult(Struct, frozen=True):
    """What follows: whom to ask now, whom to greet, and when to look again (None: when there are peers)."""

    state: DetectorState
    probe: tuple[str, ...]
    """Those of whom nothing is known, or nothing good."""
    keepalive: tuple[str, ...]
    wake_at: float | None


def select_peers(local_address: str, addresses: Iterable[str]) -> tuple[str, ...]:
    """Whom the node with this address asks."""
    others = sorted(set(addresses) - {local_address, ""})
    if len(others) <= MAX_PEERS:
        return tuple(others)
    after = [other for other in others if other > local_address]
    return tuple(sorted([*after, *others][:MAX_PEERS]))


def probe_interval(count: int) -> float:
    """Seconds between two questions to each of so many peers."""
    return max(PROBE_INTERVAL, count / MAX_PROBE_RATE)


def alive_until(sent_at: float, received_at: float, count: int) -> float:
    """Until when a number that came back with a greeting vouches for the peer that it was sent to at `asked`:
    he goes on to greet with an old one if nothing that we send reaches him."""
    return min(received_at, sent_at + probe_interval(count))


def tick(
    state: DetectorState, now: float, peers: Iterable[str], replies: Iterable[tuple[str, float]] = ()
) -> TickResult:
    """One look. `answers`: (who, when) since the last one."""
    skew = state.skew
    if now - state.wake_at > LATE_THRESHOLD:
        skew += now - state.wake_at
    at = now - skew
    addresses = sorted(set(peers))
    interval = probe_interval(len(addresses))
    # Many peers are asked in groups, so that there is always a fresh witness; few together: fewer wakes.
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
    now_due = [key for when, key in due if when <= (horizon if key in healthy else at + TIMER_SLACK)][
        :MAX_BURST
    ]
    for key in now_due:
        states[key] = replace(states[key], last_probe=at, missed=states[key].missed + 1)
    wakes = [peer.last_probe + _next_interval(peer, interval, at) for peer in states.values()]
    # Who should have been heard by now may be late before his next question is due.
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
    """Questions that were not answered in time: the last one may have been asked just now."""
    return peer.missed if at - peer.last_probe >= FAST_PROBE_INTERVAL - 1e-9 else peer.missed - 1


def _next_interval(peer: Peer, interval: float, at: float) -> float:
    suspect = peer.last_reply > -inf and not peer.lost and not _is_healthy(peer, interval, at)
    return FAST_PROBE_INTERVAL if suspect else interval


def _is_healthy(peer: Peer, interval: float, at: float) -> bool:
    return not peer.lost and at - peer.last_reply < interval + LATE_THRESHOLD - 1e-9


# ---------------------------------------------------------------- what it means for networks


def exclude_lost_peers(table: NetworkTable, lost: frozenset[str]) -> NetworkTable:
    """The table as this node uses it: endpoints on lost peers get no traffic. Where all that serve of a
    service are there, they stay: something may still answer, nothing surely will not."""
    if not any(endpoint.serving and endpoint.vtep in lost for endpoint in table.endpoints):
        return table
    alive = {
        endpoint.service_id for endpoint in table.endpoints if endpoint.serving and endpoint.vtep not in lost
    }

    def mask(one: Endpoint) -> Endpoint:
        excluded = one.serving and one.vtep in lost and one.service_id in alive
        return replace(one, serving=False) if excluded else one

    return replace(table, endpoints=tuple(mask(endpoint) for endpoint in table.endpoints))


def peer_addresses(tables: Mapping[str, NetworkTable]) -> frozenset[str]:
    """Underlay addresses of all nodes in the tables."""
    addresses = {peer for table in tables.values() for peer in table.peers}
    addresses |= {node.vtep for table in tables.values() for node in table.nodes}
    addresses |= {endpoint.vtep for table in tables.values() for endpoint in table.endpoints}
    return frozenset(addresses - {""})


# ---------------------------------------------------------------- how wide the way is

VXLAN_OVERHEAD = 22
"""Bytes that a datagram of ours must be longer than an overlay's packet to make the same packet on the wire:
VXLAN adds an Ethernet head and its own to what UDP carries."""
IPSEC_OVERHEAD = 26
"""Bytes more where the overlay is encrypted (plan/network/tables.ENCRYPTION)."""


def probe_sizes(tables: Mapping[str, NetworkTable]) -> dict[str, int]:
    """Bytes of the datagram that must reach each peer whole, by its address."""
    sizes: dict[str, int] = {}
    for table in tables.values():
        size = table.mtu + VXLAN_OVERHEAD + (IPSEC_OVERHEAD if table.encrypted else 0)
        for peer in peer_addresses({table.id: table}):
            sizes[peer] = max(size, sizes.get(peer, 0))
    return sizes


def mtu_error_message(peer: str, size: int) -> str:
    """The sentence for a path that passes small packets only."""
    header_size = 48 if ":" in peer else 28
    return (
        f"the path to {peer} does not pass packets of {size + header_size} bytes, but small ones: connections over "
        "the overlay will hang in large transfers; raise the MTU of what lies between (a switch, a tunnel, a "
        "cloud network), or make the network with a lower --opt com.docker.network.driver.mtu"
    )
