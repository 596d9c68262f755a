"""Type-checked msgpack codec for Raft log entries, state images and commands.

Nodes of two versions coexist during an upgrade. Data that must not lose fields derives from `StrictStruct`.
Informational messages between nodes are read with `decode_lenient`.
"""

from typing import Any

import msgspec
from msgspec import inspect

from swarmpy.model import decoding

_ENCODER = msgspec.msgpack.Encoder()


class CodecError(ValueError):
    """Decoding failed. The message includes the path of the invalid field."""


class StrictStruct(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """Base for structs that fail to decode if they contain an unknown field.

    Fields at their default are omitted, so an older version can decode a struct until a new field is used. A
    new field must therefore have an empty default, and defaults must never change
    (tests/state/test_stored_fields.py).
    """


def encode(value: Any) -> bytes:
    """Encode a struct or builtin value as msgpack."""
    return _ENCODER.encode(value)


def decode[T](kind: type[T], data: bytes | memoryview) -> T:
    """Decode `data` as `kind`. Raises CodecError with the path of the invalid field."""
    result: T = decode_any(kind, data)
    return result


def decode_any(kind: Any, data: bytes | memoryview) -> Any:
    """Like `decode`, for types that are not classes, such as unions."""
    try:
        return decoding.from_msgpack(data, kind)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise CodecError(f"cannot decode {getattr(kind, '__name__', kind)}: {error}") from None


def decode_lenient(kind: Any, body: Any) -> Any:
    """Convert a message from another node to `kind`, ignoring fields added by newer versions.

    Raises ValueError with the path of the invalid field.
    """
    try:
        return decoding.convert(body, kind)
    except msgspec.ValidationError:
        return decoding.convert(_drop_unknown_fields(decoding.type_info(kind), body), kind)


def _drop_unknown_fields(kind: inspect.Type, value: Any) -> Any:
    """Return `value` without the fields that `kind` does not declare."""
    if isinstance(kind, inspect.UnionType) and isinstance(value, dict):
        structs = (item for item in kind.types if isinstance(item, inspect.StructType))
        kind = next(
            (struct for struct in structs if struct.tag is None or value.get(struct.tag_field) == struct.tag),
            kind,
        )
    if isinstance(kind, inspect.StructType) and isinstance(value, dict):
        fields = {field.encode_name: field.type for field in kind.fields}
        return {
            name: _drop_unknown_fields(fields[name], item) if name in fields else item
            for name, item in value.items()
            if name in fields or name == kind.tag_field
        }
    if isinstance(kind, inspect.VarTupleType | inspect.ListType) and isinstance(value, list | tuple):
        return [_drop_unknown_fields(kind.item_type, item) for item in value]
    if isinstance(kind, inspect.TupleType) and isinstance(value, list | tuple):
        return [_drop_unknown_fields(one, item) for one, item in zip(kind.item_types, value, strict=False)]
    if isinstance(kind, inspect.DictType) and isinstance(value, dict):
        return {key: _drop_unknown_fields(kind.value_type, item) for key, item in value.items()}
    return value
