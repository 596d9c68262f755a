"""The codec: typed structs to bytes and back, strict about types, with the path of what is wrong.

Used for log entries, images of the world and commands between managers. What does not belong here: frames,
checksums and sealing (adapters/raft), untyped bodies (adapters/wire).

Nodes of two versions work together while a cluster is upgraded. What must not lose anything on the way is
`Whole`; what nodes merely tell each other is read by `heard`.
"""

from __future__ import annotations

from functools import cache
from typing import Any, TypeVar

import msgspec
from msgspec import inspect

T = TypeVar("T")

_ENCODER = msgspec.msgpack.Encoder()
_DECODERS: dict[Any, msgspec.msgpack.Decoder[Any]] = {}


class CodecError(ValueError):
    """The bytes are not what they should be; the text names the path."""


class StrictStruct(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """Base of what is read whole or not at all: with a field that this version does not know, it cannot be
    read. A field that has its default is not written, so versions without that field can read the rest. That
    is why a new field has an empty default, and why no default ever changes (tests/state/test_stored_fields.py)."""


def encode(value: Any) -> bytes:
    """msgpack of a struct or of builtins."""
    return _ENCODER.encode(value)


def decode(kind: type[T], data: bytes | memoryview) -> T:
    """Decode and check types. Raises CodecError with the path of what is wrong."""
    result: T = decode_any(kind, data)
    return result


def decode_any(kind: Any, data: bytes | memoryview) -> Any:
    """`decode` for what is not a class, such as a union."""
    decoder = _DECODERS.get(kind)
    if decoder is None:
        decoder = _DECODERS[kind] = msgspec.msgpack.Decoder(kind)
    try:
        return decoder.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise CodecError(f"cannot decode {getattr(kind, '__name__', kind)}: {error}") from None


def decode_lenient(kind: Any, body: Any) -> Any:
    """What another node said, as `kind`. It may run a later version: fields that this one does not know are
    left out. Raises ValueError with the path of what is wrong."""
    try:
        return msgspec.convert(body, kind)
    except msgspec.ValidationError:
        return msgspec.convert(_drop_unknown_fields(_type_info(kind), body), kind)


@cache
def _type_info(kind: Any) -> inspect.Type:
    return inspect.type_info(kind)


def _drop_unknown_fields(kind: inspect.Type, value: Any) -> Any:
    """The value without fields that its type does not have."""
    if isinstance(kind, inspect.UnionType) and isinstance(value, dict):
        structs = (item for item in kind.types if isinstance(item, inspect.StructType))
        kind = next(
            (struct for struct in structs if struct.tag is None or value.get(struct.tag_field) == struct.tag),
            kind,
        )
    if isinstance(kind, inspect.StructType) and isinstance(value, dict):
        fields = {field.encode_name: field.type for field in kind.fields}
        return {name: _drop_unknown_fields(fields[name], item) if name in fields else item
                for name, item in value.items() if name in fields or name == kind.tag_field}  # fmt: skip
    if isinstance(kind, inspect.VarTupleType | inspect.ListType) and isinstance(value, list | tuple):
        return [_drop_unknown_fields(kind.item_type, item) for item in value]
    if isinstance(kind, inspect.TupleType) and isinstance(value, list | tuple):
        return [_drop_unknown_fields(one, item) for one, item in zip(kind.item_types, value, strict=False)]
    if isinstance(kind, inspect.DictType) and isinstance(value, dict):
        return {key: _drop_unknown_fields(kind.value_type, item) for key, item in value.items()}
    return value
