"""The TLS listener's limits and timeouts."""

from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass

spare_connection: ContextVar[Callable[[], None]] = ContextVar("spare_connection", default=lambda: None)
"""Lets the current request finish even if it ends its own user's access, as rotating one's token does."""


@dataclass(frozen=True, slots=True)
class ListenerSettings:
    """Times in seconds and sizes in bytes."""

    host: str = ""
    """The IP address to listen on; "" means all."""
    handshakes_per_second: float = 200.0
    max_waiting: int = 256
    """Accepted connections that wait for their turn to start a handshake."""
    max_anonymous: int = 128
    """Connections that are in their handshake, or have not yet presented a valid credential."""
    login_seconds: float = 10.0
    """The time for the handshake and the first request's head."""
    max_head: int = 128 * 1024
    max_connections: int = 256
    max_user_connections: int = 64
    idle_seconds: float = 60.0
    """How long a connection may wait between two requests, or for the next part of a request's body."""
    check_seconds: float = 1.0
    """Interval between checks of open connections for expiry, and for contact with the leader."""
    leader_seconds: float = 4.0
    """How long a check waits for the leader, which is enough for an election."""
