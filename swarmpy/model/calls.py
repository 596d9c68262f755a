"""The declaration of a call from a manager to a node's agent. `streams.calls` makes and serves calls."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import msgspec

from swarmpy.model import decoding


class Empty(msgspec.Struct, frozen=True):
    """The request of a call without parameters, or the reply of one that only carries another protocol."""


class Done(msgspec.Struct, frozen=True):
    """The reply that confirms the end of a call."""

    end: bool


DONE = Done(end=True)


@dataclass(frozen=True, slots=True)
class NodeCall[Q: msgspec.Struct, R: msgspec.Struct]:
    """A kind of stream. The manager opens it with the request, and the agent sends one or more replies.

    Other messages, such as bulk data, are described beside the declaration. Decoding raises ValidationError.
    """

    kind: str
    request: type[Q]
    reply: type[R]
    timeout: float | None
    """Seconds for the whole call, connecting included, unless the caller extends them as it progresses."""

    def encode_request(self, request: Q) -> dict[str, Any]:
        """Return the stream's parameters."""
        body: dict[str, Any] = msgspec.to_builtins(request)
        return body

    def decode_request(self, body: Mapping[str, Any]) -> Q:
        """Return the request in a stream's parameters."""
        return decoding.convert(body, self.request)

    def encode_reply(self, reply: R) -> dict[str, Any]:
        """Return the message that carries a reply."""
        body: dict[str, Any] = msgspec.to_builtins(reply)
        return body

    def decode_reply(self, body: Mapping[str, Any]) -> R:
        """Return the reply in a message."""
        return decoding.convert(body, self.reply)
