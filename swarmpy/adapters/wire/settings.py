"""The wire's limits and times.

What belongs here: every number that bounds the wire. What does not: sizes of single methods (pki.rpc).
"""

from __future__ import annotations

from dataclasses import dataclass

from swarmpy.pki.rate_limit import Rate

_PER_SOURCE_RATE = Rate(burst=200, per_second=10)
_TOTAL_RATE = Rate(burst=1000, per_second=100)


@dataclass(frozen=True, slots=True)
class TransportSettings:
    """Times are seconds, sizes bytes.

    A silent peer of a channel is pinged after `heartbeat` and given up after half of that again, so the
    default notices a dead one within 3 s. `window` is how much a channel's receiver lets the other side send
    ahead of what it has taken.
    """

    heartbeat: float = 2.0
    window: int = 1024 * 1024
    handshake_seconds: float = 5.0
    body_seconds: float = 10.0
    close_seconds: float = 1.0
    accept_seconds: float = 1.0
    """A channel handler that neither refuses nor uses its channel for so long has accepted it."""
    max_connections: int = 4096
    max_node_connections: int = 512
    """Those of one node. A worker has one, and one more for each call and each log that is followed here; a
    manager may pass on hundreds of requests at a time."""
    max_handshakes: int = 256
    """Connections whose TLS handshake is under way."""
    max_anonymous: int = 64
    """Connections without a certificate (bootstrap) at one time."""
    anonymous_seconds: float = 15.0
    """How long a connection without a certificate may live."""
    anonymous_rate: Rate = _PER_SOURCE_RATE
    """Calls without a certificate from one address. 50 machines may join at once, with two calls each."""
    total_anonymous_rate: Rate = _TOTAL_RATE
    expiry_check_seconds: float = 30.0
    """How often live channels are compared with the expiry of their certificates."""
    idle_seconds: float = 15.0
    """How long a pooled connection is kept for the next call."""
