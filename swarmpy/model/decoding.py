"""Thread-safe entry points to msgspec's decoders. The rest of the source may not call those directly.

msgspec compiles a struct's field types on first use, and caches them on the class before they are complete. A
second thread that decodes the struct in that time crashes the process. Here, types are compiled under a lock.
"""

import threading
from collections.abc import Callable
from functools import cache
from typing import Any, overload

import msgspec
import msgspec.inspect

Buffer = bytes | bytearray | memoryview
Hook = Callable[[type, Any], Any]

_COMPILING = threading.Lock()


@cache
def _compiled(kind: Any) -> msgspec.msgpack.Decoder[Any]:
    """Compile `kind` and every type in it. All formats share the result."""
    with _COMPILING:
        return msgspec.msgpack.Decoder(kind)


@cache
def type_info(kind: Any) -> msgspec.inspect.Type:
    """Describe `kind`. msgspec compiles a type for this too."""
    _compiled(kind)
    return msgspec.inspect.type_info(kind)


def from_msgpack(data: Buffer, kind: Any) -> Any:
    """Decode msgpack as `kind`. Raises msgspec.DecodeError."""
    return _compiled(kind).decode(data)


@overload
def from_json[T](data: Buffer | str, kind: type[T], *, hook: Hook | None = None) -> T: ...
@overload
def from_json(data: Buffer | str, kind: Any = Any, *, hook: Hook | None = None) -> Any: ...
def from_json(data: Buffer | str, kind: Any = Any, *, hook: Hook | None = None) -> Any:
    """Decode JSON as `kind`. `hook` builds the types that msgspec lacks. Raises msgspec.DecodeError."""
    _compiled(kind)
    return msgspec.json.decode(data, type=kind, dec_hook=hook)


@overload
def convert[T](value: Any, kind: type[T]) -> T: ...
@overload
def convert(value: Any, kind: Any) -> Any: ...
def convert(value: Any, kind: Any) -> Any:
    """Convert builtin values to `kind`. Raises msgspec.ValidationError."""
    _compiled(kind)
    return msgspec.convert(value, kind)
