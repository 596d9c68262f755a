"""The base struct of all specs, their stored JSON form, and cached typed views."""

import json
from collections.abc import Mapping
from functools import lru_cache
from typing import Annotated, Any

import msgspec
import msgspec.inspect

from swarmpy.model import decoding
from swarmpy.model.errors import InvalidArgument

SECOND = 1_000_000_000

Int64 = Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)]
UInt64 = Annotated[int, msgspec.Meta(ge=0)]
UInt32 = Annotated[int, msgspec.Meta(ge=0, le=2**32 - 1)]
"""Go's integer types. Storing an out-of-range value would break every listing in Go clients. No number may
exceed 2**64 - 1.
"""


class Spec(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True):
    """Base class of specs: frozen, with PascalCase field names, ignoring unknown fields."""


def _without_nulls(value: Any) -> Any:
    """Drop nulls, which Go clients send for absent values. Raises InvalidArgument for numbers over 64
    bits.
    """
    if isinstance(value, dict):
        return {key: _without_nulls(item) for key, item in value.items() if item is not None}
    if isinstance(value, list):
        return [_without_nulls(item) for item in value if item is not None]
    if isinstance(value, int) and not -(2**63) <= value < 2**64:
        raise InvalidArgument(f"invalid number {str(value)[:40]}: value does not fit in 64 bits")
    return value


def normalize_keys(kind: type[msgspec.Struct], raw: Any) -> Any:
    """Return `raw` with field names in the API's canonical case.

    Go matches field names case-insensitively and clients rely on it: docker-py sends `{"replicated": ..}` as
    a service mode. The last of duplicate fields wins. Fields unknown to `kind`, and label and option keys,
    are unchanged.
    """
    return _normalize_keys(_field_names(kind), raw)


def _normalize_keys(names: Any, raw: Any) -> Any:
    if isinstance(raw, list):
        return [_normalize_keys(names, item) for item in raw]
    if not isinstance(raw, dict) or not names:
        return raw
    normalized: dict[str, Any] = {}
    for key, value in raw.items():
        name, inner = names.get(key.lower(), (key, None))
        normalized[name] = _normalize_keys(inner, value)
    return normalized


@lru_cache(maxsize=64)
def _field_names(kind: type[msgspec.Struct]) -> Mapping[str, tuple[str, Any]]:
    """Map each lower-case field name to its canonical name and its nested fields."""
    names: Mapping[str, tuple[str, Any]] = _field_names_of(decoding.type_info(kind))
    return names


def _field_names_of(type_info: msgspec.inspect.Type) -> Any:
    if isinstance(type_info, msgspec.inspect.StructType):
        return {
            field.encode_name.lower(): (field.encode_name, _field_names_of(field.type))
            for field in type_info.fields
        }
    if isinstance(type_info, msgspec.inspect.UnionType):
        return next((names for item in type_info.types if (names := _field_names_of(item))), None)
    if isinstance(type_info, msgspec.inspect.VarTupleType):
        return _field_names_of(type_info.item_type)
    return None


def compact_json(raw: Any) -> str:
    """Serialize a spec for storage, preserving key order and omitting whitespace."""
    return json.dumps(raw, separators=(",", ":"), ensure_ascii=False)


def view[S: Spec](kind: type[S], text: str) -> S:
    """Return the typed view of a stored spec. Raises InvalidArgument with the path of the invalid field."""
    result: S = _cached_view(kind, text)
    return result


@lru_cache(maxsize=20_000)
def _cached_view(kind: type[Spec], text: str) -> Any:
    return convert_spec(kind, parse_spec(text))


def parse_spec(text: str) -> Any:
    """Parse a spec's JSON and drop nulls. Raises InvalidArgument."""
    try:
        return _without_nulls(json.loads(text or "{}"))
    except ValueError as error:  # includes integers over Python's digit limit
        raise InvalidArgument(f"the spec is not valid JSON: {error}") from None
    except RecursionError:
        raise InvalidArgument("the spec is nested too deeply") from None


def convert_spec[S: Spec](kind: type[S], raw: Any) -> S:
    """Convert parsed JSON to `kind`. Raises InvalidArgument with the path of the invalid field."""
    try:
        return decoding.convert(raw, kind)
    except msgspec.ValidationError as error:
        raise InvalidArgument(f"invalid {kind.__name__}: {error}") from None
