"""Streams between a manager and a node's agent, for data that does not belong in the Raft log.

A stream has a kind, which selects its handler on the agent, and parameters. Its messages are defined by the
kind, except that the key `error` is reserved for the handler's failure.
"""

from collections.abc import Awaitable, Callable
from typing import Protocol

from swarmpy.ports.transport import Body, Channel

MAX_CHUNK_BYTES = 1 << 18
"""Maximum bytes of bulk data per message. Several must fit in a channel's flow control window."""

StreamHandler = Callable[[Channel, Body], Awaitable[None]]
"""Serves the agent's end, given the channel and the parameters. A ClusterError is passed to the manager."""


class Stream(Protocol):
    """The manager's end of a stream.

    Both methods raise the handler's `ClusterError`, or `Unavailable` if the stream has ended or broken.
    """

    async def send(self, body: Body) -> None:
        """Send one message, waiting under backpressure."""

    async def recv(self) -> Body:
        """Receive the next message."""
