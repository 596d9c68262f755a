"""The predefined functions of Go's text/template. As in Go, strings are measured and indexed in bytes."""

import operator
from collections.abc import Callable, Iterator
from typing import Any

from swarmpy.gotemplate.errors import OutOfRangeError, TemplateError
from swarmpy.gotemplate.evaluator import Functions
from swarmpy.gotemplate.printf import printf
from swarmpy.gotemplate.values import from_bytes, go_text, to_bytes, type_name

_HTML = {"\0": "\ufffd", '"': "&#34;", "'": "&#39;", "&": "&amp;", "<": "&lt;", ">": "&gt;"}


def _sequence(function: str, value: Any) -> Any:
    if isinstance(value, str):
        return to_bytes(value)
    if isinstance(value, list | tuple):
        return value
    raise TemplateError(f"error calling {function}: cannot use an item of type {type_name(value)}")


def _position(function: str, index: Any, maximum: int) -> int:
    if type(index) is not int:
        raise TemplateError(f"error calling {function}: the index must be an integer")
    if not 0 <= index <= maximum:
        raise OutOfRangeError(f"error calling {function}: index out of range")
    return index


def _len(value: Any) -> int:
    if value is None:  # the API omits empty lists and maps
        return 0
    return len(value if isinstance(value, dict) else _sequence("len", value))


def _index(value: Any, *keys: Any) -> Any:
    """Implement Go's `index`.

    A missing map key gives "", the zero value of the string maps that templates see.
    """
    for key in keys:
        if value is None or isinstance(value, dict):
            if value is not None and not isinstance(key, str):
                raise TemplateError("error calling index: a map key must be a string")
            value = (value or {}).get(key, "")
        else:
            items = _sequence("index", value)
            value = items[_position("index", key, len(items) - 1)]
    return value


def _slice(value: Any, *indexes: Any) -> Any:
    items = _sequence("slice", () if value is None else value)
    if len(indexes) > (2 if isinstance(value, str) else 3):
        raise TemplateError("error calling slice: too many indexes")
    bounds = [_position("slice", index, len(items)) for index in indexes]
    if bounds != sorted(bounds):
        raise OutOfRangeError("error calling slice: the indexes are not in ascending order")
    part = items[bounds[0] if bounds else 0 : bounds[1] if len(bounds) > 1 else None]
    return from_bytes(part) if isinstance(value, str) else part


def _incompatible(function: str, left: Any, right: Any) -> TemplateError:
    types = f"{type_name(left)} and {type_name(right)}"
    return TemplateError(f"error calling {function}: incompatible types for comparison: {types}")


def _eq(value: Any, first: Any, *more: Any) -> bool:
    for other in (first, *more):
        comparable = type_name(value) == type_name(other) and type_name(value) not in ("map", "list")
        if not comparable and value is not None and other is not None:
            raise _incompatible("eq", value, other)
        if value == other:
            return True
    return False


def _ordering(name: str) -> Callable[[Any, Any], bool]:
    def compare(left: Any, right: Any) -> bool:
        if type_name(left) != type_name(right) or type_name(left) not in ("number", "string"):
            raise _incompatible(name, left, right)
        return bool(getattr(operator, name)(left, right))

    return compare


def _last(first: Any, *more: Any) -> Any:
    """Implement `and` and `or`: the evaluator stops at the argument that decides the result."""
    return more[-1] if more else first


def _print(*values: Any) -> Iterator[str]:
    """Implement Go's `print`. Operands are separated by a space if neither is a string."""
    for position, value in enumerate(values):
        if position and not isinstance(value, str) and not isinstance(values[position - 1], str):
            yield " "
        yield go_text(value)


def _println(*values: Any) -> Iterator[str]:
    for position, value in enumerate(values):
        yield (" " if position else "") + go_text(value)
    yield "\n"


def _escaper(escape: Callable[[str], str]) -> Callable[..., Iterator[str]]:
    """Return a function that prints its arguments and applies `escape` to each character."""

    def function(*values: Any) -> Iterator[str]:
        for text in _print(*values):
            yield text.translate({ord(character): escape(character) for character in set(text)})

    return function


def _escape_js(character: str) -> str:
    if character in "\\'\"":
        return "\\" + character
    if character in "<>&=" or not (character.isprintable() or character == "\x7f"):
        return f"\\u{ord(character):04X}"
    return character


def _escape_query(character: str) -> str:
    if character.isascii() and (character.isalnum() or character in "-_.~"):
        return character
    return "+" if character == " " else "".join(f"%{byte:02X}" for byte in to_bytes(character))


BUILTINS: Functions = {
    "and": _last,
    "or": _last,
    "not": operator.not_,
    "eq": _eq,
    "ne": lambda left, right: not _eq(left, right),
    **{name: _ordering(name) for name in ("lt", "le", "gt", "ge")},
    "len": _len,
    "index": _index,
    "slice": _slice,
    "print": _print,
    "println": _println,
    "printf": lambda layout, *values: printf(layout, values),
    "html": _escaper(lambda character: _HTML.get(character, character)),
    "js": _escaper(_escape_js),
    "urlquery": _escaper(_escape_query),
}
