"""What all specs share: base struct, stored text, cached typed view. See the package's charter."""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import lru_cache
from typing import Annotated, Any, TypeVar

import msgspec
import msgspec.inspect

from swarmpy.model.errors import InvalidArgument

SECOND = 1_000_000_000

Int64 = Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)]
UInt64 = Annotated[int, msgspec.Meta(ge=0)]
UInt32 = Annotated[int, msgspec.Meta(ge=0, le=2**32 - 1)]
"""Numbers as Go's clients know them: one that is too large, once stored, would break their every listing.
None at all may be above 2**64 - 1."""


class Spec(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True):
    """Base: PascalCase names, frozen, unknown fields ignored."""


S = TypeVar("S", bound=Spec)


def _without_nulls(value: Any) -> Any:
    """Go's clients send null where they mean absent. Raises InvalidArgument for numbers beyond 64 bits."""
    if isinstance(value, dict):
        return {key: _without_nulls(item) for key, item in value.items() if item is not None}
    if isinstance(value, list):
        return [_without_nulls(item) for item in value if item is not None]
    if isinstance(value, int) and not -(2**63) <= value < 2**64:
        raise InvalidArgument(
            f"invalid number {str(value)[:40]}: numbers of more than 64 bits are not known to clients"
        )
    return value


def normalize_keys(kind: type[msgspec.Struct], raw: Any) -> Any:
    """The object with its fields spelled as the API spells them. Go reads field names in any case, and
    clients rely on it: docker-py sends the mode of a service as `{"replicated": ..}`. Of one field that is
    there twice the last counts. What `kind` does not know stays, and so do the keys of labels and options."""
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
    """By lower-case name: each field's own name, and the fields of what is in it."""
    names: Mapping[str, tuple[str, Any]] = _field_names_of(msgspec.inspect.type_info(kind))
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
    """The JSON text under which a spec is stored: key order as sent, no spaces."""
    return json.dumps(raw, separators=(",", ":"), ensure_ascii=False)


def view(kind: type[S], text: str) -> S:
    """The typed view of a stored spec. Raises InvalidArgument with the path of what is wrong."""
    result: S = _cached_view(kind, text)
    return result


@lru_cache(maxsize=20_000)
def _cached_view(kind: type[Spec], text: str) -> Any:
    return convert_spec(kind, parse_spec(text))


def parse_spec(text: str) -> Any:
    """A sent spec as JSON has it, without nulls. Raises InvalidArgument."""
    try:
        return _without_nulls(json.loads(text or "{}"))
    except ValueError as error:  # also a number with more digits than Python converts
        raise InvalidArgument(f"the spec is not JSON: {error}") from None
    except RecursionError:
        raise InvalidArgument("the spec is nested too deeply") from None


def convert_spec(kind: type[S], raw: Any) -> S:
    """The typed view of what was parsed. Raises InvalidArgument with the path of what is wrong."""
    try:
        return msgspec.convert(raw, kind)
    except msgspec.ValidationError as error:
        raise InvalidArgument(f"invalid {kind.__name__}: {error}") from None
