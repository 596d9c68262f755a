"""Limits and timeouts of the RPC transport. Per-method size limits are in `pki.authorization`."""

from dataclasses import dataclass

from swarmpy.pki.rate_limit import Rate

_PER_SOURCE_RATE = Rate(burst=200, per_second=10)
_TOTAL_RATE = Rate(burst=1000, per_second=100)


@dataclass(frozen=True, slots=True)
class TransportSettings:
    """Times in seconds and sizes in bytes.

    A channel's peer is pinged after `heartbeat` of silence and dropped after half as long again, so the
    default detects a dead peer within 3 s, unless the method's rule allows more pings. `window` is how far a
    sender may run ahead of the receiver's reads.
    """

    heartbeat: float = 2.0
    window: int = 1024 * 1024
    handshake_seconds: float = 5.0
    body_seconds: float = 10.0
    close_seconds: float = 1.0
    accept_seconds: float = 1.0
    """A channel is accepted if its handler neither rejects nor uses it within this time."""
    max_connections: int = 4096
    max_node_connections: int = 512
    """Maximum connections per node. A worker has one, plus one per call and per followed log. A manager may
    forward hundreds of requests at once.
    """
    max_handshakes: int = 256
    """Maximum concurrent TLS handshakes."""
    max_anonymous: int = 64
    """Maximum concurrent unauthenticated (bootstrap) connections."""
    anonymous_seconds: float = 15.0
    """Maximum lifetime of an unauthenticated connection."""
    anonymous_rate: Rate = _PER_SOURCE_RATE
    """Rate limit for unauthenticated calls per address. It lets 50 hosts join at once, with two calls
    each.
    """
    total_anonymous_rate: Rate = _TOTAL_RATE
    expiry_check_seconds: float = 30.0
    """Interval between certificate expiry checks on open channels."""
    drain_seconds: float = 10.0
    """How long calls and streams may continue once the root CA that authenticated them is replaced."""
    reconnect_seconds: float = 1.0
    """Time allowed for one Raft channel to reopen before the other one to the same peer is closed."""
    idle_seconds: float = 15.0
    """How long a pooled connection is kept for the next call."""
