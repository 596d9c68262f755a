"""Bytes of the wire: msgpack bodies, refusals and channel frames.

What belongs here: packing and strict unpacking. What does not: meaning of bodies (their handlers), limits per
method (pki.rpc).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgpack
import msgspec

from swarmpy.model.errors import ClusterError
from swarmpy.pki import authorization
from swarmpy.ports import (
    AmbiguousError,
    Body,
    NoQuorumError,
    NotLeaderError,
    RemoteError,
)

CONTENT_TYPE = "application/msgpack"
FRAME_OVERHEAD = 4096
"""What frames and refusals may need beyond a body's own limit."""

HELLO = 0
ACCEPT = 1
REJECT = 2
DATA = 3
CREDIT = 4
"""Kinds of channel frames: [HELLO, body, window], [ACCEPT, window], [REFUSE, refusal], [DATA, body],
[CREDIT, bytes]. A window or credit is how many more bytes of DATA frames the sender will take."""


_KEY_TYPES = frozenset({str})
_TIMESTAMP_EXT = b"\xff"
"""The type of a timestamp. It is in no text, but may be in numbers and bytes."""


class FrameError(ValueError):
    """Bytes that are not what the wire carries."""


def pack(value: Any) -> bytes:
    """Msgpack. Raises TypeError, ValueError or OverflowError for what bodies cannot carry."""
    return msgspec.msgpack.encode(value)


def unpack(data: bytes) -> Any:
    """One msgpack value filling `data`. Raises FrameError."""
    try:
        value = _DECODER.decode(data)
        # The library decodes timestamps by itself. The other one refuses to pack them, and finds them in C: a
        # walk of our own would let anybody who sends many small items hold up the event loop.
        if _TIMESTAMP_EXT in data:
            msgpack.packb(value)
        return value
    except (ValueError, TypeError, RecursionError) as error:
        raise FrameError("the bytes are not a msgpack body") from error


def unpack_body(data: bytes) -> dict[str, Any]:
    """A body: a mapping of str. Raises FrameError."""
    return as_body(unpack(data))


def as_body(value: Any) -> dict[str, Any]:
    """The value, if it is a body. Raises FrameError."""
    if not isinstance(value, dict) or not _KEY_TYPES.issuperset(map(type, value)):
        raise FrameError("the body is not a mapping of names to values")
    return value


def unpack_frame(data: bytes) -> tuple[int, list[Any]]:
    """A channel frame: its kind and the rest. Raises FrameError."""
    frame = unpack(data)
    if not isinstance(frame, list) or not frame or type(frame[0]) is not int:
        raise FrameError("the message is not a channel frame")
    return frame[0], frame[1:]


def error_from_denial(denial: authorization.Denial) -> RemoteError:
    """A refusal of the table as the exception of the port; its reason is in `data`."""
    return RemoteError(denial.code, denial.message, {"reason": denial.reason})


def rpc_error(reason: str, message: str) -> RemoteError:
    """A refusal of the wire itself."""
    return error_from_denial(authorization.Denial(reason, message))


def to_remote_error(error: BaseException) -> RemoteError | None:
    """What a handler's exception says to the other side; None for what it did not mean to say."""
    if isinstance(error, RemoteError):
        return error
    if isinstance(error, ClusterError):
        return RemoteError(type(error).__name__, error.message)
    if isinstance(error, NotLeaderError):
        data = {"reason": "not_leader", "leader": error.leader}
        return RemoteError("Unavailable", str(error), data)
    if isinstance(error, AmbiguousError):
        return RemoteError("Ambiguous", str(error), {"reason": "ambiguous"})
    if isinstance(error, NoQuorumError):
        return RemoteError("Unavailable", str(error), {"reason": "no_quorum"})
    return None


def error_to_body(error: RemoteError) -> dict[str, Any]:
    """A refusal as it travels."""
    return {"code": error.code, "message": error.message, "data": error.data}


def error_from_body(value: Mapping[str, Any]) -> RemoteError:
    """A refusal as it arrived; the other side's nonsense becomes an Internal one."""
    code, message, data = value.get("code"), value.get("message"), value.get("data")
    if not isinstance(code, str) or not isinstance(message, str):
        return RemoteError("Internal", "the other node refused without saying why")
    return RemoteError(code, message, data if isinstance(data, dict) else None)


def pack_error(error: RemoteError) -> bytes:
    """A refusal's bytes; a refusal with unpackable data travels without it."""
    try:
        return pack(error_to_body(error))
    except (TypeError, ValueError, OverflowError):
        return pack({"code": error.code, "message": error.message, "data": {}})


def as_dict(body: Body) -> dict[str, Any]:
    """Any mapping as the dict that msgpack wants."""
    return body if isinstance(body, dict) else dict(body)


def _reject_extension(code: int, data: memoryview) -> Any:
    raise ValueError("extension types are not part of the wire")


_DECODER = msgspec.msgpack.Decoder(ext_hook=_reject_extension)
