"""The template lexer. It runs in linear time and applies trim markers to the text around actions."""

import re
from collections.abc import Generator, Iterator
from typing import NamedTuple

from swarmpy.gotemplate.errors import TemplateError
from swarmpy.gotemplate.values import from_bytes, to_bytes

_OPEN = re.compile(r"\{\{(-\s)?")
_SPACE = re.compile(r"\s*")
_COMMENT_END = re.compile(r"\*/(?=\s*+(?:(?<=\s)-)?\}\})")
_TOKEN = re.compile(
    r"""(?P<close>(?:(?<=\s)-)?\}\})
      | (?P<string>"(?:[^"\\\n]|\\.)*+"|`[^`]*+`)
      | (?P<char>'(?:[^'\\\n]|\\.)*+')
      | (?P<number>[-+]?(?:0[xXoObB][0-9a-fA-F_]+|(?:\d[\d_]*+(?:\.\d+)?|\.\d+)(?:[eE][-+]?\d+)?))
      | (?P<chain>(?<=\))(?:\.[^\W\d]\w*+)++)
      | (?P<field>(?:\.[^\W\d]\w*+)++|\.)
      | (?P<variable>\$\w*+(?:\.[^\W\d]\w*+)*+)
      | (?P<name>[^\W\d]\w*+)
      | (?P<punctuation>:=|[=,|()])""",
    re.VERBOSE,
)
_ESCAPE = re.compile(r"\\(?:x([0-9a-fA-F]{2})|([0-3][0-7]{2})|(u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8})|(.))")
_SIMPLE_ESCAPES = dict(zip("abfnrtv\\", "\a\b\f\n\r\t\v\\", strict=True))


class Token(NamedTuple):
    """`kind` is a group name of the token pattern, or one of "text", "open", "comment" and "eof"."""

    kind: str
    text: str
    offset: int


def tokenize(text: str) -> Iterator[Token]:
    """Yield the tokens of a template, ending with "eof". Raises TemplateError."""
    offset = 0
    trim = False
    while True:
        opening = _OPEN.search(text, offset)
        literal = text[offset : opening.start() if opening else len(text)]
        literal = literal.lstrip() if trim else literal
        literal = literal.rstrip() if opening and opening[1] else literal
        if literal:
            yield Token("text", literal, offset)
        if opening is None:
            yield Token("eof", "", len(text))
            return
        yield Token("open", "{{", opening.start())
        offset, trim = yield from _action(text, opening.end())


def _action(text: str, offset: int) -> Generator[Token, None, tuple[int, bool]]:
    """Yield the tokens of one action. Returns its end offset and whether it ends with a trim marker."""
    offset = _skip_space(text, offset)
    if text.startswith("/*", offset):
        end = _COMMENT_END.search(text, offset)
        if end is None:
            raise TemplateError("unclosed comment")
        yield Token("comment", text[offset : end.end()], offset)
        offset = end.end()
    while True:
        offset = _skip_space(text, offset)
        match = _TOKEN.match(text, offset)
        if match is None:
            if offset == len(text):
                raise TemplateError("unclosed action")
            if text[offset] in "\"'`":
                raise TemplateError("unterminated quoted string")
            raise TemplateError(f"unexpected {text[offset]!r} in action")
        yield Token(match.lastgroup or "", match[0], offset)
        offset = match.end()
        if match.lastgroup == "close":
            return offset, match[0] != "}}"


def _skip_space(text: str, offset: int) -> int:
    match = _SPACE.match(text, offset)
    return match.end() if match else offset


def unquote(literal: str) -> str:
    """Return the value of a Go string or character literal. Raises TemplateError."""
    quote = literal[0]
    body = literal[1:-1]
    if quote == "`" or "\\" not in body:
        return body

    def unescape(match: re.Match[str]) -> str:
        hexadecimal, octal, code_point, letter = match.groups()
        if hexadecimal or octal:
            return from_bytes(bytes([int(hexadecimal, 16) if hexadecimal else int(octal, 8)]))
        if letter == quote or letter in _SIMPLE_ESCAPES:
            return _SIMPLE_ESCAPES.get(letter, quote)
        if code_point and (number := int(code_point[1:], 16)) <= 0x10FFFF and not 0xD800 <= number < 0xE000:
            return chr(number)
        raise TemplateError(f"invalid syntax: unknown escape {match[0]}")

    # Several byte escapes may form one UTF-8 character.
    return from_bytes(to_bytes(_ESCAPE.sub(unescape, body)))
