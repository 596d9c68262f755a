"""msgpack encoding and strict decoding of RPC bodies, errors and channel frames."""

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
"""Bytes allowed for framing and errors on top of a body's own limit."""

HELLO = 0
ACCEPT = 1
REJECT = 2
DATA = 3
CREDIT = 4
"""Channel frame kinds: [HELLO, body, window], [ACCEPT, window], [REJECT, error], [DATA, body], [CREDIT,
bytes]. A window or credit is the number of further DATA bytes that its sender will accept.
"""


_KEY_TYPES = frozenset({str})
_TIMESTAMP_EXT = b"\xff"
"""msgpack's timestamp extension type. This byte never occurs in UTF-8, but can in numbers and bytes."""


class FrameError(ValueError):
    """The data violates the RPC protocol."""


def pack(value: Any) -> bytes:
    """Encode `value` as msgpack. Raise `TypeError`, `ValueError` or `OverflowError` if it is unsupported."""
    return msgspec.msgpack.encode(value)


def unpack(data: bytes) -> Any:
    """Decode exactly one msgpack value. Raise `FrameError` if `data` is invalid."""
    try:
        value = _DECODER.decode(data)
        # msgspec decodes timestamps without calling the hook. msgpack refuses to pack them, and scans in C. A
        # scan in Python would let a client block the event loop with many small items.
        if _TIMESTAMP_EXT in data:
            msgpack.packb(value)
        return value
    except (ValueError, TypeError, RecursionError) as error:
        raise FrameError("invalid msgpack body") from error


def unpack_body(data: bytes) -> dict[str, Any]:
    """Decode a body, a map with string keys. Raise `FrameError` if `data` is invalid."""
    return as_body(unpack(data))


def as_body(value: Any) -> dict[str, Any]:
    """Return `value` if it is a map with string keys; otherwise raise `FrameError`."""
    if not isinstance(value, dict) or not _KEY_TYPES.issuperset(map(type, value)):
        raise FrameError("the body is not a map with string keys")
    return value


def unpack_frame(data: bytes) -> tuple[int, list[Any]]:
    """Decode a channel frame into its kind and fields. Raise `FrameError` if it is invalid."""
    frame = unpack(data)
    if not isinstance(frame, list) or not frame or type(frame[0]) is not int:
        raise FrameError("the message is not a channel frame")
    return frame[0], frame[1:]


def error_from_denial(denial: authorization.Denial) -> RemoteError:
    """Convert an authorization denial to a `RemoteError`, with its reason in `data`."""
    return RemoteError(denial.code, denial.message, {"reason": denial.reason})


def rpc_error(reason: str, message: str) -> RemoteError:
    """Return an error that originates in the transport rather than in a handler."""
    return error_from_denial(authorization.Denial(reason, message))


def to_remote_error(error: BaseException) -> RemoteError | None:
    """Convert a handler's exception to the error for the caller, or return None if it is unexpected."""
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
    """Return the body that represents `error`."""
    return {"code": error.code, "message": error.message, "data": error.data}


def error_from_body(value: Mapping[str, Any]) -> RemoteError:
    """Decode an error body. A malformed one becomes an `Internal` error."""
    code = value.get("code")
    message = value.get("message")
    data = value.get("data")
    if not isinstance(code, str) or not isinstance(message, str):
        return RemoteError("Internal", "the remote node returned a malformed error")
    return RemoteError(code, message, data if isinstance(data, dict) else None)


def pack_error(error: RemoteError) -> bytes:
    """Encode `error`, omitting its `data` if that cannot be encoded."""
    try:
        return pack(error_to_body(error))
    except TypeError, ValueError, OverflowError:
        return pack({"code": error.code, "message": error.message, "data": {}})


def as_dict(body: Body) -> dict[str, Any]:
    """Return `body` as a dict, which the encoder requires."""
    return body if isinstance(body, dict) else dict(body)


def _reject_extension(code: int, data: memoryview) -> Any:
    raise ValueError("msgpack extension types are not allowed")


_DECODER = msgspec.msgpack.Decoder(ext_hook=_reject_extension)  # noqa: TID251  it has no type to compile
