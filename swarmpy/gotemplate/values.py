"""Go's view of Python values: type names, text and JSON formatting, and strings as bytes."""

import json
from typing import Any


def to_bytes(text: str) -> bytes:
    """Return the bytes of a string. Bytes that are not valid UTF-8 are held as surrogate escapes."""
    return text.encode(errors="surrogateescape")


def from_bytes(data: bytes) -> str:
    """The inverse of `to_bytes`."""
    return data.decode(errors="surrogateescape")


def valid_utf8(text: str) -> str:
    """Replace invalid bytes with U+FFFD. They appear when `slice` cuts through a character."""
    return text if text.isascii() else to_bytes(text).decode(errors="replace")


def type_name(value: Any) -> str:
    """Return the value's type, for error messages and comparisons."""
    if value is None:
        return "nil"
    for python_type, name in ((bool, "bool"), (int | float, "number"), (str, "string"), (dict, "map")):
        if isinstance(value, python_type):
            return name
    return "list"


def data_fields(value: dict[str, Any]) -> dict[str, Any]:
    """Return the entries of a dict without its methods, such as `.Label "a"`."""
    return {key: item for key, item in value.items() if not callable(item)}


def go_text(value: Any) -> str:
    """Return a value as Go's templates print it."""
    if value is None:
        return "<no value>"
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, float) and value.is_integer() and abs(value) < 1e21:
        return str(int(value))
    if isinstance(value, dict):
        value = data_fields(value)
        return "map[" + " ".join(f"{key}:{go_text(value[key])}" for key in sorted(value)) + "]"
    if isinstance(value, list | tuple):
        return "[" + " ".join(go_text(item) for item in value) + "]"
    return str(value)


def go_json(value: Any) -> str:
    """Compact JSON."""
    value = data_fields(value) if isinstance(value, dict) else value
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False)
