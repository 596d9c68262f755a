"""Reader combinators: each checks a YAML node, interpolates it and returns its normalised value.

The Compose keys themselves are declared in `keys` and `schema`.
"""

import difflib
import re
from collections.abc import Callable, Mapping
from decimal import Decimal
from typing import Any

from swarmpy.compose.context import Context
from swarmpy.compose.document import Node
from swarmpy.compose.errors import ComposeError, quote, suggest
from swarmpy.compose.interpolation import interpolate
from swarmpy.model.syntax import durations, grammar

Reader = Callable[[Node, str, Context], Any]
"""Takes the node, its dotted path for messages, and the context. A result of None leaves the key out."""

_BOOLEANS = dict.fromkeys(("true", "yes", "y", "on"), True) | dict.fromkeys(
    ("false", "no", "n", "off"), False
)
_MIN_RESEMBLANCE = 0.75
_DATE = re.compile(r"[0-9]{4}-(?:0[1-9]|1[0-2])-(?:0[1-9]|[12][0-9]|3[01])")


class Section(dict[str, Any]):
    """A normalised mapping that remembers its location, its keys' locations and their merge tags."""

    is_relative = False
    """Of a bind mount, whether the file gives its source as a relative path."""

    def __init__(self, where: str = "", /, **values: Any) -> None:
        super().__init__(values)
        self.where = where
        self.locations: dict[str, str] = {}
        self.tags: dict[str, str] = {}

    def at(self, key: str) -> str:
        """Return the location of `key`, or of the mapping if the key has none."""
        return self.locations.get(key, self.where)

    def clone(self) -> Section:
        """Return a shallow copy."""
        result = Section(self.where, **self)
        result.locations, result.tags = dict(self.locations), dict(self.tags)
        return result

    def note(self, key: str, node: Node) -> bool:
        """Record the location and tag of `key`. Returns False if the key is `!reset` and has no value."""
        self.locations[key] = node.where
        if node.tag:
            self.tags[key] = node.tag
        return node.tag != "!reset"


def wrong_type(node: Node, path: str, expected: str) -> ComposeError:
    """Return the error for a node of the wrong type."""
    kinds: dict[type, str] = {dict: "a mapping", list: "a list", type(None): "empty"}
    found = kinds.get(type(node.value), "a single value")
    return ComposeError(node.where, f"{path or 'the file'} is {found}; it must be {expected}")


def string(node: Node, path: str, context: Context) -> str:
    """Read any scalar as text. Unquoted numbers and booleans keep their spelling."""
    if node.value is None or isinstance(node.value, list | dict):
        raise wrong_type(node, path, "a string")
    return interpolate(node.source, node.where, context, path) if context.interpolate else node.source


def parsed(parse: Callable[[str], Any], advice: str) -> Reader:
    """Return a reader for a scalar that `parse` converts, or rejects with ValueError."""

    def read(node: Node, path: str, context: Context) -> Any:
        text = string(node, path, context)
        if is_unresolved(text, node, context):
            return text
        try:
            return parse(str(node.value) if type(node.value) is int else text)
        except ValueError, KeyError:
            raise ComposeError(node.where, f"invalid value {quote(text)} for {path}; {advice}") from None

    return read


def is_unresolved(text: str, node: Node, context: Context) -> bool:
    """Whether `text` must stay unparsed because it has a variable and interpolation is off."""
    if context.interpolate or "$" not in text:
        return False
    context.unresolved.append(node.where)
    return True


def integer(low: int = 0, high: int = 2**63 - 1) -> Reader:
    """Return a reader for a whole number from `low` to `high`."""

    def parse(text: str) -> int:
        if not re.fullmatch(r"[-+]?[0-9]{1,20}", text) or not low <= int(text) <= high:
            raise ValueError(text)
        return int(text)

    bounds = f"of at least {low}" if high == 2**63 - 1 else f"from {low} to {high}"
    return parsed(parse, f"use a whole number {bounds}")


def choice(*words: str, fold: bool = False) -> Reader:
    """Return a reader for one of `words`, or empty for the default. With `fold`, in any letter case."""
    valid = {word: word for word in ("", *words)}
    return parsed(lambda text: valid[text.lower() if fold else text], f"use one of: {', '.join(words)}")


def _duration(text: str) -> str:
    if durations.parse_duration(text) < 0:
        raise ValueError(text)
    return text


def _cpus(text: str) -> str:
    if text and grammar.parse_nano_cpus(text) < 0:
        raise ValueError(text)
    return text


def _ratio(text: str) -> float:
    if not 0 <= float(text) <= 1:
        raise ValueError(text)
    return float(text)


boolean = parsed(lambda text: _BOOLEANS[text.lower()], "use true or false")
duration = parsed(_duration, "use a duration with a unit, such as 30s or 1m30s")
size = parsed(grammar.parse_size, "use a size such as 512M or 1.5G")
cpus = parsed(_cpus, "use a number of CPUs such as 0.5")
ratio = parsed(_ratio, "use a number from 0 to 1")


def _float_text(number: float) -> str:
    """Format a float as Go's `%v` does."""
    exact = Decimal(repr(number)).normalize()
    if -4 <= exact.adjusted() < 6:
        return f"{exact:f}"
    return f"{number:.{len(exact.as_tuple().digits) - 1}e}"


def _entry_text(node: Node, path: str, context: Context) -> str:
    """Read a value of `environment` or `labels`. Docker reformats unquoted numbers and dates there."""
    text = string(node, path, context)
    if isinstance(node.value, bool):
        return text.lower()
    if isinstance(node.value, int | float):
        result = _float_text(node.value) if isinstance(node.value, float) else str(node.value)
    elif node.plain and _DATE.fullmatch(node.source):
        result = f"{text} 00:00:00 +0000 UTC"
    else:
        return text
    if result != text:
        context.warn(
            node.where, f"YAML reformats the unquoted value of {path}; quote it to keep it as written"
        )
    return result


def pairs(missing: str | None = "") -> Reader:
    """Return a reader for a mapping of strings, or a list of `KEY=VALUE`.

    A key without a value gets `missing`.
    """

    def read(node: Node, path: str, context: Context) -> Section:
        result = Section(node.where)
        if isinstance(node.value, dict):
            for key, item in node.value.items():
                if result.note(key, item):
                    result[key] = (
                        missing if item.value is None else _entry_text(item, f"{path}.{key}", context)
                    )
        elif isinstance(node.value, list):
            for index, item in enumerate(node.value):
                if isinstance(item.value, dict):
                    raise wrong_type(item, f"{path}[{index}]", "KEY=VALUE, in quotes if it contains `: `")
                key, equals, value = string(item, f"{path}[{index}]", context).partition("=")
                if result.note(key, item):
                    result[key] = value if equals else missing
        else:
            raise wrong_type(node, path, "a mapping or a list of KEY=VALUE")
        return result

    return read


def sequence(item: Reader, *, single: bool = False) -> Reader:
    """Return a reader for a list. With `single`, a scalar stands for a list of one."""

    def read(node: Node, path: str, context: Context) -> list[Any]:
        if isinstance(node.value, list):
            items = enumerate(node.value)
            return [item(one, f"{path}[{index}]", context) for index, one in items if one.tag != "!reset"]
        if single and not isinstance(node.value, dict):
            return [item(node, path, context)]
        raise wrong_type(node, path, "a list, with `- ` before each item")

    return read


def _entries(node: Node, path: str) -> dict[str, Node]:
    if node.value is not None and not isinstance(node.value, dict):
        raise wrong_type(node, path, "a mapping of `key: value` lines")
    return node.value or {}


def named(item: Reader) -> Reader:
    """Return a reader for a mapping from names that the user chooses to values of one type."""

    def read(node: Node, path: str, context: Context) -> Section:
        result = Section(node.where)
        for key, value in _entries(node, path).items():
            if result.note(key, value):
                result[key] = item(value, f"{path}.{key}", context)
        return result

    return read


class Protective:
    """The reader of an extension that protects data, and so is never skipped silently.

    It reads an empty value too, and misspelling its key over a valid value is an error.
    """

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    def __call__(self, node: Node, path: str, context: Context) -> Any:
        """Read the value."""
        return self._reader(node, path, context)

    def accepts(self, node: Node, context: Context) -> bool:
        """Return whether the value is valid."""
        try:
            self._reader(node, "", context)
        except ComposeError:
            return False
        return True


def _check_spelling(key: str, node: Node, path: str, fields: Mapping[str, Reader], context: Context) -> None:
    """Report an unknown `x-` key that resembles an extension in `fields`. The rest are for other tools."""
    extensions = [name.removeprefix("x-") for name in fields if name.startswith("x-")]
    word = key[:80].lower().removeprefix("x-").removeprefix("swarmpy-")
    for nearest in difflib.get_close_matches(word, extensions, n=1, cutoff=_MIN_RESEMBLANCE):
        reader = fields[f"x-{nearest}"]
        text = f"unknown key {quote(key)} in {path or 'the file'}"
        advice = f'did you mean "x-{nearest}"?'
        if isinstance(reader, Protective) and reader.accepts(node, context):
            raise ComposeError(node.where, f"{text}; {advice} If it is for another tool, rename it")
        context.warn(node.where, f"{text} is skipped; {advice}")


def record(fields: Mapping[str, Reader], *required: str) -> Reader:
    """Return a reader for a mapping with fixed keys.

    Empty values and unknown `x-` keys are skipped; others are errors.
    """

    def read(node: Node, path: str, context: Context) -> Section:
        result = Section(node.where)
        for key, item in _entries(node, path).items():
            if key.startswith("x-") and key not in fields:
                _check_spelling(key, item, path, fields, context)
                continue
            if key not in fields:
                advice = suggest(key, fields, "check its indentation, or prefix it with `x-`")
                raise ComposeError(item.where, f"unknown key {quote(key)} in {path or 'the file'}; {advice}")
            if result.note(key, item) and (item.value is not None or isinstance(fields[key], Protective)):
                value = fields[key](item, f"{path}.{key}" if path else key, context)
                if value is not None:
                    result[key] = value
        for key in required:
            if result.get(key, "") == "":
                raise ComposeError(node.where, f"{path} has no {quote(key)}; add it")
        return result

    return read


def short_or_long(short: Reader, long: Reader) -> Reader:
    """Return a reader that uses `long` for a mapping, and `short` for anything else."""

    def read(node: Node, path: str, context: Context) -> Any:
        reader = long if isinstance(node.value, dict) else short
        return reader(node, path, context)

    return read


def shorthand(key: str, long: Reader) -> Reader:
    """Return a reader for a mapping, or just the value of its `key`."""
    return short_or_long(lambda node, path, context: long(Node({key: node}, node.where), path, context), long)


def as_written(node: Node, path: str, context: Context) -> Any:
    """Read any value, without checks or interpolation."""
    if isinstance(node.value, dict):
        return named(as_written)(node, path, context)
    if isinstance(node.value, list):
        return sequence(as_written)(node, path, context)
    return node.source


def lenient(reader: Reader) -> Reader:
    """Like `reader`, but a value that it rejects is left out with a warning."""

    def read(node: Node, path: str, context: Context) -> Any:
        try:
            return reader(node, path, context)
        except ComposeError as error:
            context.budget.spend(node.where, 0)  # an exhausted budget remains an error
            context.warn(error.where, f"{path} is ignored: {error.text.replace(f' for {path};', ';')}")
            return None

    return read


def misplaced(key: str, advice: str) -> dict[str, Reader]:
    """Return the field for an extension that belongs in another section, which is an error."""

    def read(node: Node, path: str, _context: Context) -> None:
        raise ComposeError(node.where, f"{path} is not supported: {advice}")

    return {key: read}
