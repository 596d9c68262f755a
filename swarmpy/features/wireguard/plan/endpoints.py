"""One node's view of its tunnel's paths: which endpoint to try, whether a path works, and its MTU.

Each round sends ICMP echo requests through the tunnel. The peer's kernel answers them, so a path stays up
while the peer's daemon restarts. Time is counted in rounds, so this node's own pauses count for nothing.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from swarmpy.model.network.tunnels import (
    DEFAULT_MTU,
    MIN_MTU,
    OVERHEAD,
    DevicePeer,
    Echo,
    PeerReport,
    TunnelConfig,
    TunnelPeer,
)

ROUND_SECONDS = 1.0
LOST_AFTER, BACK_AFTER = 4, 3
"""Consecutive rounds without a reply after which a path is lost, and with one after which it is back."""
ENDPOINT_ROUNDS = 7
"""Rounds for which an endpoint is tried. WireGuard repeats a handshake only every 5 s."""
HEAD_START = 0.5
"""Seconds by which one end of a pair is later to use a new key. Handshakes that cross cancel each other, and
so may their repetitions. This way the first is ignored, and only opens its sender's NAT for the second.
"""
SMALL = 64
MTU_STEP = 16
"""WireGuard pads packets to a multiple of this."""
MTU_IDLE_ROUNDS, MTU_RECHECK_ROUNDS = 3, 60
"""Rounds without a larger reply that end a search for the MTU, and rounds until the next search."""


@dataclass(frozen=True, slots=True)
class Liveness:
    """Whether a path answers. `up` is None until that is known."""

    up: bool | None = None
    misses: int = 0
    streak: int = 0
    rtt: float | None = None

    def after(self, rtt: float | None) -> Liveness:
        """Account for one round's reply, or its absence."""
        if rtt is None:
            lost = self.misses + 1 >= LOST_AFTER
            return Liveness(False if lost else self.up, self.misses + 1, 0, None if lost else self.rtt)
        return Liveness(self.up is not False or self.streak + 1 >= BACK_AFTER, 0, self.streak + 1, rtt)


@dataclass(frozen=True, slots=True)
class MtuSearch:
    """A path's last measured MTU, and the search that repeats the measurement when `wait` is 0."""

    result: int = 0
    largest: int = MIN_MTU
    idle: int = 0
    wait: int = 0

    def sizes(self, ceiling: int) -> set[int]:
        """Return the sizes to try in this round: the likely ones, and growing steps above the largest."""
        steps = (self.largest + (MTU_STEP << power) for power in range(6))
        wanted = () if self.wait else (ceiling, self.result, *steps)
        return {size for size in wanted if self.largest < size <= ceiling}

    def after(self, largest: int, ceiling: int) -> MtuSearch:
        """Account for a round in which the path worked, and carried at most `largest` bytes."""
        if self.wait:
            return replace(self, wait=self.wait - 1)
        idle = 0 if largest > self.largest else self.idle + 1
        largest = max(largest, self.largest)
        if largest >= ceiling or idle >= MTU_IDLE_ROUNDS:
            return MtuSearch(result=largest, wait=MTU_RECHECK_ROUNDS)
        return replace(self, largest=largest, idle=idle)


@dataclass(frozen=True, slots=True)
class Path:
    """What is known about the way to one peer."""

    endpoint: str = ""
    """The endpoint that the device has, or is to get."""
    rounds: int = 0
    """Rounds since then, or since its last reply."""
    last_working: str = ""
    candidates: tuple[str, ...] = ()
    keys: tuple[str, str] | None = None
    """This node's and the peer's public key."""
    held_until: float = 0.0
    """The time before which the device must not have the peer."""
    direct: Liveness = Liveness()
    in_use: Liveness = Liveness()
    mtu: MtuSearch = MtuSearch()


def new_path(peer: TunnelPeer, last_working: str) -> Path:
    """Return the path to a new peer. `last_working` is its endpoint before a restart, or ""."""
    endpoint = last_working or next(iter(peer.candidates), "")
    return Path(endpoint=endpoint, last_working=last_working, candidates=peer.candidates)


def with_keys(path: Path, peer: TunnelPeer, own_key: str, now: float) -> Path:
    """Note the pair's keys. If either is new, the pair needs a handshake, for which one end waits."""
    if path.keys == (keys := (own_key, peer.public_key)):
        return path
    return replace(path, keys=keys, rounds=0, held_until=now + HEAD_START if peer.goes_first else 0.0)


def mtu_ceiling(link_mtu: int) -> int:
    """Return the largest MTU to try over a link; `link_mtu` is 0 if unknown."""
    return max(MIN_MTU, min(link_mtu - OVERHEAD, DEFAULT_MTU)) if link_mtu else DEFAULT_MTU


def echoes(path: Path, peer: TunnelPeer, ceiling: int) -> list[Echo]:
    """Return one round's requests to a peer."""
    sizes = sorted(path.mtu.sizes(ceiling)) if path.direct.streak else ()
    return [
        Echo(peer.probe_address, SMALL),
        Echo(peer.address, SMALL),
        *(Echo(peer.probe_address, size) for size in sizes),
    ]


def after_round(path: Path, peer: TunnelPeer, replies: Mapping[Echo, float], ceiling: int) -> Path:
    """Account for the replies to `echoes`, given with their round-trip times."""
    direct = path.direct.after(replies.get(Echo(peer.probe_address, SMALL)))
    mtu = path.mtu
    if direct.up is False:
        mtu = MtuSearch()
    elif direct.streak > 1:
        answered = (size for size in mtu.sizes(ceiling) if Echo(peer.probe_address, size) in replies)
        mtu = mtu.after(max(answered, default=0), ceiling)
    in_use = path.in_use.after(replies.get(Echo(peer.address, SMALL)))
    return replace(
        path, rounds=0 if direct.streak else path.rounds + 1, direct=direct, in_use=in_use, mtu=mtu
    )


def with_observed(path: Path, observed: str) -> Path:
    """Adopt the device's endpoint, which WireGuard takes from the peer's latest authenticated packet."""
    if observed and observed != path.endpoint:
        path = replace(path, endpoint=observed, rounds=0)
    return replace(path, last_working=path.endpoint) if path.direct.streak else path


def with_next_endpoint(path: Path, peer: TunnelPeer) -> Path:
    """Move on to another endpoint if the present one has had its turn, or a better one has appeared.

    Two nodes behind NAT do so at once, and each one's attempts open its NAT for those of the other.
    """
    if path.direct.up and not path.direct.streak:
        return path
    known = path.candidates
    path = replace(path, candidates=peer.candidates)
    order = list(dict.fromkeys(filter(None, (*peer.candidates, path.last_working))))
    if not order or path.direct.streak:
        return path
    position = order.index(path.endpoint) if path.endpoint in order else len(order)
    if better := [one for one in peer.candidates[:position] if one not in known]:
        return replace(path, endpoint=better[0], rounds=0)
    if path.rounds < ENDPOINT_ROUNDS:
        return path
    return replace(path, endpoint=order[position + 1 if position + 1 < len(order) else 0], rounds=0)


def device_peers(config: TunnelConfig, paths: Mapping[str, Path], now: float) -> tuple[DevicePeer, ...]:
    """Return the device's peers. A relayed peer's address belongs to its relay."""
    allowed = {peer.node_id: [peer.probe_address] for peer in config.peers}
    for peer in config.peers:
        allowed[peer.relay or peer.node_id].append(peer.address)
    return tuple(
        DevicePeer(peer.public_key, frozenset(allowed[peer.node_id]), paths[peer.node_id].endpoint)
        for peer in config.peers
        if config.public_key and paths[peer.node_id].held_until <= now  # a handshake needs known keys
    )


def peer_report(path: Path, peer: TunnelPeer) -> PeerReport | None:
    """Return what the leader needs to know about the path, or None while that is not known."""
    if path.direct.up is None:
        return None
    return PeerReport(
        node_id=peer.node_id,
        direct=path.direct.up,
        connected=bool(path.in_use.up),
        relay=peer.relay,
        endpoint=path.last_working if path.direct.up else "",
        mtu=path.mtu.result,
    )
