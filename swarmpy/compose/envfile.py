"""Two readers for env files: Docker's literal `KEY=VALUE` lines, and Compose's dotenv syntax.

Messages name lines and variables but never show values.
"""

import re
from collections import ChainMap
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace

from swarmpy.compose.context import Context
from swarmpy.compose.errors import ComposeError, quote
from swarmpy.compose.interpolation import interpolate
from swarmpy.compose.problems import strict
from swarmpy.compose.reading import environment_of

_KEY = re.compile(r"(?:export[ \t]+)?([\w.\[\]-]+)[ \t]*(?:([=:])[ \t]*|(?=\n)|\Z)")
_QUOTED = re.compile(r""""((?:[^"\\]|\\.)*+)"|'((?:[^'\\]|\\.)*+)'""", re.DOTALL)
_BLANK = re.compile(r"(?:\s+|#[^\n]*)*+")
_REST = re.compile(r"[^\n]*")
_ESCAPES = dict(zip('abfnrtv"\\', '\a\b\f\n\r\t\v"\\', strict=True)) | {"$": "$$"}


def read_dotenv(
    text: str, name: str, context: Context, earlier: Mapping[str, str] | None = None
) -> dict[str, str]:
    """Read as Compose does: quotes, escapes, comments, `export`, multi-line values and variables.

    A variable comes from the context, or else from a previous line, or else from the `earlier` files.
    """
    result: dict[str, str] = {}
    scope = replace(context, variables=ChainMap(context.variables, result, earlier or {}))  # type: ignore[arg-type]  # read only
    position = 0
    counted = 0
    line = 1
    while True:
        position = _end(_BLANK, text, position)
        if position >= len(text):
            break
        line += text.count("\n", counted, position)
        counted = position
        where = f"{name}:{line}"
        context.budget.spend(where, 1)
        key = _KEY.match(text, position)
        if key is None:
            raise ComposeError(where, "invalid line in an env file; write NAME=VALUE, with no spaces in NAME")
        position = key.end()
        if key[2]:
            result[key[1]], position = _value(text, position, where, scope)
            continue
        context.note_passed(key[1], context.variables.get(key[1]), where)
        if key[1] in context.variables:
            result[key[1]] = context.variables[key[1]]
    return result


def _end(pattern: re.Pattern[str], text: str, position: int) -> int:
    match = pattern.match(text, position)
    return match.end() if match else position


def _value(text: str, position: int, where: str, context: Context) -> tuple[str, int]:
    """Return the value that starts at `position`, and the position after it."""
    if not text.startswith(("'", '"'), position):
        end = _end(_REST, text, position)
        return interpolate(text[position:end].partition(" #")[0].rstrip(), where, context), end
    match = _QUOTED.match(text, position)
    if match is None:
        raise ComposeError(where, "a quoted value is not closed; add the closing quote")
    if match[1] is None:
        return match[2].replace("\\'", "'"), match.end()
    value = re.sub(r"\\(.)", lambda escape: _ESCAPES.get(escape[1], escape[0]), match[1])
    return interpolate(value, where, context), match.end()


def read_literal(text: str, name: str, context: Context) -> dict[str, tuple[str, int]] | int:
    """Read as Docker does. Returns each variable's value and line, or the first line Docker rejects."""
    result: dict[str, tuple[str, int]] = {}
    for number, line in enumerate(text.split("\n"), 1):
        key, equals, value = line.lstrip().partition("=")
        if key.startswith("#") or not (key or equals):
            continue
        if not key or " " in key or "\t" in key:
            return number
        context.budget.spend(f"{name}:{number}", 1)
        if equals:
            result[key] = value, number
            continue
        context.note_passed(key, context.variables.get(key), f"{name}:{number}")
        if key in context.variables:
            result[key] = context.variables[key], number
    return result


def read_env_file(
    text: str, name: str, syntax: str, context: Context, earlier: Mapping[str, str] | None = None
) -> dict[str, str]:
    """Read a service's `env_file`. `syntax` is `compose`, `raw`, or `auto` for the short form.

    Compose's syntax can refer to the variables of `earlier` files.
    """
    if syntax == "compose" or (syntax == "auto" and _has_compose_syntax(text, context, earlier)):
        return read_dotenv(text, name, context, earlier)
    literal = read_literal(text, name, context)
    if isinstance(literal, int):
        raise ComposeError(f"{name}:{literal}", "invalid variable name; write NAME=VALUE without spaces")
    if syntax == "auto":
        _warn_of_differences(literal, name, context)
    return {key: value for key, (value, _) in literal.items()}


def _quiet(context: Context) -> Context:
    """Return a context for a trial reading, which leaves no warnings or problems behind."""
    name = replace(context.project_name)
    return replace(context, warnings={}, uses=[], project_name=name, problems=strict())


def _has_compose_syntax(text: str, context: Context, earlier: Mapping[str, str] | None) -> bool:
    """Return whether a short `env_file` is read with Compose's syntax. The choice never changes a value that
    a deployed service runs with.
    """
    if context.reading.env_files:
        return True
    literal = read_literal(text, "", _quiet(context))
    if isinstance(literal, int):
        return True
    try:
        parsed = read_dotenv(text, "", _quiet(context), earlier)
    except ComposeError:
        return False
    as_docker = {(key, value) for key, (value, _) in literal.items()}
    if as_docker == parsed.items():
        return False
    running = {pair for spec in context.reading.deployed.values() for pair in environment_of(spec).items()}
    return running.isdisjoint(as_docker - parsed.items()) and bool(running & (parsed.items() - as_docker))


def _warn_of_differences(literal: dict[str, tuple[str, int]], name: str, context: Context) -> None:
    quiet = _quiet(context)
    for key, (value, line) in literal.items():
        other = None
        with suppress(ComposeError):
            other = _value(value.lstrip(" \t"), 0, name, quiet)[0]
        if other != value:
            context.warn(
                f"{name}:{line}",
                f"the value of {quote(key)} is taken literally, as in `docker stack deploy`; Compose reads "
                "its quotes, comment, spaces or `$` differently. "
                "For Compose syntax, write `env_file: [{path: FILE}]`",
            )
