"""The RPC transport interface: calls and channels between authenticated nodes."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any, Protocol


@dataclass(frozen=True, slots=True)
class Peer:
    """A peer's identity, taken from its certificate.

    Without a certificate (bootstrap only), `node_id` is "" and `role` is "none". `address` is the
    connection's source IP without a port, or "" if unknown.
    """

    node_id: str
    role: str
    cluster_id: str
    serial: str
    address: str = ""


class TransportError(Exception):
    """The peer was unreachable, closed the connection or timed out."""


class UntrustedPeerError(TransportError):
    """This node did not accept the peer's certificate, or the peer does not know this node's CA."""


class RemoteError(Exception):
    """An error returned by the peer: a code (see model.errors) and a user-facing message."""

    def __init__(self, code: str, message: str, data: Mapping[str, Any] | None = None) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.data = dict(data or {})


Body = Mapping[str, Any]
"""An RPC payload: a msgpack-encodable mapping of str to None, bool, int, float, str, bytes, lists and
dicts.
"""


class Channel(Protocol):
    """A bidirectional, ordered message stream between two nodes."""

    peer: Peer

    @property
    def has_partial_message(self) -> bool:
        """Whether a message has been partly received. The rest may take long on a slow connection."""

    async def send(self, body: Body) -> None:
        """Send one message, waiting under backpressure. Raises TransportError."""

    def try_send(self, body: Body) -> bool:
        """Send one message if that is possible without waiting. Returns whether it was sent."""

    async def recv(self) -> Body:
        """Receive the next message. Raises TransportError if the channel is closed or broken."""

    async def close(self) -> None:
        """Close the channel. Idempotent."""


CallHandler = Callable[[Peer, Body], Awaitable[Body]]
ChannelHandler = Callable[[Channel, Body], Awaitable[None]]
"""Called with (channel, hello body) when a channel opens. The channel closes when the handler returns."""


class RpcTransport(Protocol):
    """Mutually authenticated calls and channels between nodes."""

    def on_call(self, method: str, handler: CallHandler) -> None:
        """Register a call handler. pki.authorization lists who may call it; unlisted methods are rejected."""

    def on_channel(self, method: str, handler: ChannelHandler) -> None:
        """Register a channel handler."""

    async def call(self, address: str, method: str, body: Body, *, timeout: float = 5.0) -> Body:
        """Call `method` on the node at `address` (HOST:PORT). Raises TransportError or RemoteError."""

    async def open(self, address: str, method: str, hello: Body, *, timeout: float = 5.0) -> Channel:
        """Open a channel. Raises TransportError or RemoteError."""

    async def close_untrusted(self) -> None:
        """Close every connection whose peer's root CA is no longer trusted, and return when none is left."""

    async def tcp_probe(self, host: str, port: int, *, timeout: float) -> bool:
        """Return whether `host` accepts or refuses a TCP connection within `timeout` seconds.

        The kernel does either without help from a process. No data is sent, and the responder is not
        authenticated.
        """

    async def start(self, listen: str) -> None:
        """Listen on HOST:PORT."""

    async def stop(self) -> None:
        """Stop listening and close all channels."""
