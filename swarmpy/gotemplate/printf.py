"""Go's `fmt.Sprintf`. A verb that does not fit its argument is an error, where Go prints a `%!` marker."""

import re
from collections.abc import Callable, Iterator
from typing import Any

from swarmpy.gotemplate.errors import TemplateError
from swarmpy.gotemplate.values import data_fields, go_text, to_bytes, type_name

MAX_WIDTH = 9999
"""The largest width or precision."""
_DIRECTIVE = re.compile(r"%([-+ #0]*+)(\*|[0-9]*+)(?:\.(\*|[0-9]*+))?(?:\[([0-9]{1,6})\])?(.)")
_ESCAPES = dict(zip("\a\b\f\n\r\t\v\\", "abfnrtv\\", strict=True))


def printf(
    layout: Any, values: tuple[Any, ...], plain_q: Callable[[Any], str] | None = None
) -> Iterator[str]:
    """Yield the formatted text in pieces. `plain_q` overrides a `%q` without flags, width or precision."""
    if not isinstance(layout, str):
        raise TemplateError("error calling printf: the format must be a string")
    offset = position = 0
    reordered = False

    def take() -> Any:
        nonlocal position
        if not 0 <= position < len(values):
            raise TemplateError("error calling printf: the format has more verbs than arguments")
        position += 1
        return values[position - 1]

    for match in _DIRECTIVE.finditer(layout):
        yield layout[offset : match.start()]
        offset = match.end()
        flags, width_text, precision_text, index, verb = match.groups()
        if verb == "%":
            yield "%"
            continue
        width = _size(width_text, take)
        precision = None if precision_text is None else _size(precision_text, take)
        if index:
            position = int(index) - 1
            reordered = True
        if plain_q is not None and match[0] == "%q":
            yield plain_q(take())
        else:
            flags = flags + "-" if width < 0 else flags
            yield from _format(take(), verb, flags, abs(width), None if (precision or 0) < 0 else precision)
    if position < len(values) and not reordered:
        raise TemplateError("error calling printf: the format has fewer verbs than arguments")
    yield layout[offset:]


def _size(text: str, take: Callable[[], Any]) -> int:
    size = take() if text == "*" else int(text or 0)
    if type(size) is not int or abs(size) > MAX_WIDTH:
        raise TemplateError(f"error calling printf: width and precision must be integers up to {MAX_WIDTH}")
    return size


def _format(value: Any, verb: str, flags: str, width: int, precision: int | None) -> Iterator[str]:
    """Format a value for one verb. The verb applies to each element of a map or list."""
    if isinstance(value, dict):
        yield "map["
        for position, key in enumerate(sorted(data_fields(value))):
            yield (" " if position else "") + _scalar(key, verb, flags, width, precision) + ":"
            yield from _format(value[key], verb, flags, width, precision)
        yield "]"
    elif isinstance(value, list | tuple):
        yield "["
        for position, item in enumerate(value):
            yield " " if position else ""
            yield from _format(item, verb, flags, width, precision)
        yield "]"
    else:
        yield _scalar(value, verb, flags, width, precision)


def _scalar(value: Any, verb: str, flags: str, width: int, precision: int | None) -> str:
    if type(value) is int and verb in "vdboxX":
        text = _integer(value, verb, flags, width, precision)
    elif type_name(value) == "number" and verb in "dfFeEgG":
        text = f"%{flags}{width or ''}{'' if precision is None else f'.{precision}'}{verb}" % value
    else:
        text = _text(value, verb, flags, precision)
    if "-" in flags:
        return text.ljust(width)
    return text.rjust(width, "0" if "0" in flags and type_name(value) != "number" else " ")


def _integer(value: int, verb: str, flags: str, width: int, precision: int | None) -> str:
    if value < 0:
        sign = "-"
    elif "+" in flags and verb != "v":
        sign = "+"
    elif " " in flags:
        sign = " "
    else:
        sign = ""
    prefix = {"b": "0b", "o": "0", "x": "0x", "X": "0X"}.get(verb, "") if "#" in flags else ""
    if precision is None:
        precision = width - len(sign) if "0" in flags and "-" not in flags else 0
    return sign + prefix + format(abs(value), verb.replace("v", "d")).zfill(precision)


def _text(value: Any, verb: str, flags: str, precision: int | None) -> str:
    if isinstance(value, str) and verb in "xX":
        data = to_bytes(value[:precision])[:precision]
        text = data.hex(" ") if " " in flags else data.hex()
        return text.upper() if verb == "X" else text
    if type(value) is int and verb in "cqU":
        character = chr(value)
        to_bytes(character).decode()  # rejects surrogates
        return {"c": character, "q": _quote(character, "'", flags), "U": f"U+{value:04X}"}[verb]
    if verb == "q" or (verb == "v" and "#" in flags and isinstance(value, str)):
        text = go_text(value)[:precision]
        if verb == "q" and "#" in flags and "`" not in text and text.isprintable():
            return f"`{text}`"
        return _quote(text, '"', flags)
    if verb in "svt":
        return go_text(value)[:precision]
    # The verb is not quoted: the format is a value too, and could come from a secret.
    raise TemplateError(f"error calling printf: a verb does not fit its argument of type {type_name(value)}")


def _quote(text: str, quote: str, flags: str) -> str:
    def escape(character: str) -> str:
        code = ord(character)
        if character == quote or character in _ESCAPES:
            return "\\" + _ESCAPES.get(character, quote)
        if character.isprintable() and (code < 0x80 or "+" not in flags):
            return character
        if code < 0x80 or 0xDC80 <= code <= 0xDCFF:
            return f"\\x{code & 0xFF:02x}"
        return f"\\u{code:04x}" if code <= 0xFFFF else f"\\U{code:08x}"

    return quote + text.translate({ord(character): escape(character) for character in set(text)}) + quote
