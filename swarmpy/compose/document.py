"""YAML parser events to a tree of nodes with locations, with limits on depth and alias expansion.

PyYAML is used as a parser only. Its own typing is YAML 1.1 (`22:22` is a number, `yes` is true) and it
accepts repeated keys. Scalars are typed here the way Docker's YAML library types them.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any

import yaml

from swarmpy.compose.context import Context
from swarmpy.compose.errors import ComposeError, quote

MAX_DEPTH = 64
_TOO_DEEP = f"values are nested more than {MAX_DEPTH} levels deep; flatten them"
_LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_STANDARD = "tag:yaml.org,2002:"
_TAGS = {None, "!", "!reset", "!override"} | {
    _STANDARD + name for name in ("str", "int", "float", "bool", "null", "map", "seq", "merge", "timestamp")
}
_WORDS: dict[str, bool | None] = {
    **dict.fromkeys(("", "~", "null", "Null", "NULL")),
    **dict.fromkeys(("true", "True", "TRUE"), True),
    **dict.fromkeys(("false", "False", "FALSE"), False),
}
_INTEGER = re.compile(r"[-+]?(?:0[xX][0-9a-fA-F]+|0[bB][01]+|0[oO][0-7]+|(0[0-7]*)|[1-9][0-9]*)")
_FLOAT = re.compile(r"[-+]?(?:\.[0-9]+|[0-9]+(?:\.[0-9]*)?)(?:[eE][-+]?[0-9]+)?")


@dataclass(frozen=True, slots=True)
class Node:
    """A YAML value. `value` is a scalar, a list of nodes, or a dict from keys to nodes."""

    value: Any
    where: str
    """`FILE:LINE`. For a value in a mapping, the line of its key."""
    source: str = ""
    """A scalar's text as written."""
    plain: bool = False
    """Whether a scalar is unquoted."""
    tag: str = ""
    """`!reset`, `!override` or empty."""


def _typed(text: str) -> Any:
    """Return the value of an unquoted scalar."""
    if text in _WORDS:
        return _WORDS[text]
    if text[0] not in "+-.0123456789" or len(text) > 400:
        return text
    digits = text.replace("_", "")
    if match := _INTEGER.fullmatch(digits):
        number = int(digits, 8 if match[1] else 0)
        if -(2**63) <= number < 2**64:
            return number
    if _FLOAT.fullmatch(digits) and abs(float(digits)) != float("inf"):
        return float(digits)
    return text


class _Builder:
    """Builds one document. An alias shares its anchor's nodes, but is charged for their full size."""

    def __init__(self, events: Iterator[Any], name: str, context: Context) -> None:
        self.events = events
        self.name = name
        self.budget = context.budget
        self.anchors: dict[str, tuple[Node, int, int]] = {}

    def node(self, event: Any, depth: int) -> Node:
        """Return the node that starts with `event`."""
        where = f"{self.name}:{event.start_mark.line + 1}"
        if depth > MAX_DEPTH:
            raise ComposeError(where, _TOO_DEEP)
        if isinstance(event, yaml.AliasEvent):
            if event.anchor not in self.anchors:
                raise ComposeError(
                    where, f"alias {quote(f'*{event.anchor}')} has no anchor; define it before this value"
                )
            node, values, text = self.anchors[event.anchor]
            self.budget.spend(where, values, text)
            return node
        if event.tag not in _TAGS:
            raise ComposeError(
                where, f"unsupported YAML tag {quote(event.tag)}; remove it or quote the value"
            )
        values = self.budget.values
        text = self.budget.text
        self.budget.spend(where, 1, len(getattr(event, "value", "")))
        tag = event.tag if event.tag in ("!reset", "!override") else ""
        if isinstance(event, yaml.ScalarEvent):
            plain = not event.style and event.tag not in ("!", _STANDARD + "str")
            node = Node(_typed(event.value) if plain else event.value, where, event.value, plain, tag)
        elif isinstance(event, yaml.SequenceStartEvent):
            node = Node([self.node(item, depth + 1) for item in self._children()], where, tag=tag)
        else:
            node = Node(self._mapping(depth + 1), where, tag=tag)
        if event.anchor:
            self.anchors[event.anchor] = node, self.budget.values - values, self.budget.text - text
        return node

    def _children(self) -> Iterator[Any]:
        for event in self.events:
            if isinstance(event, yaml.CollectionEndEvent):
                return
            yield event

    def _mapping(self, depth: int) -> dict[str, Node]:
        own: dict[str, Node] = {}
        inherited: dict[str, Node] = {}
        for event in self._children():
            key = self.node(event, depth)
            if isinstance(key.value, list | dict):
                raise ComposeError(key.where, "a key must be a string; quote values that start with { or [")
            if key.source in own:
                advice = "write `<<: [*a, *b]`" if key.source == "<<" else "remove one of them"
                first = own[key.source].where
                raise ComposeError(key.where, f"key {quote(key.source)} is already set at {first}; {advice}")
            value = self.node(next(self.events), depth)
            own[key.source] = value if value.where == key.where else replace(value, where=key.where)
        if merge := own.pop("<<", None):
            sources = merge.value if isinstance(merge.value, list) else [merge]
            for source in sources:
                if not isinstance(source.value, dict):
                    raise ComposeError(merge.where, "`<<` merges mappings only; refer to a mapping's anchor")
                for name, value in source.value.items():
                    inherited.setdefault(name, value)
        return inherited | own


def parse(text: str, name: str, context: Context) -> Node:
    """Parse the first YAML document of `text`. `name` is the file's name in locations."""
    try:
        events: Iterator[Any] = iter(yaml.parse(text, Loader=_LOADER))
        next(events)
        if isinstance(next(events), yaml.StreamEndEvent):
            return Node(None, f"{name}:1")
        root = _Builder(events, name, context).node(next(events), 1)
        next(events)
        event = next(events)
        if isinstance(event, yaml.DocumentStartEvent):
            line = getattr(event.start_mark, "line", 0) + 1
            context.warn(f"{name}:{line}", "only the first YAML document of a file is read")
    except yaml.MarkedYAMLError as error:
        line = error.problem_mark.line + 1 if error.problem_mark else 1
        if "nesting depth" in str(error.problem):  # libyaml looks ahead and can reach its own limit first
            raise ComposeError(f"{name}:{line}", _TOO_DEEP) from None
        problem = " ".join(filter(None, (error.problem, error.context)))
        advice = "check the quotes and indent with spaces"
        if "\xa0" in "".join(text.split("\n")[max(line - 2, 0) : line]):
            advice = "replace the no-break space (U+00A0) in this line or the previous one with a space"
        raise ComposeError(f"{name}:{line}", f"invalid YAML: {problem}; {advice}") from None
    except yaml.YAMLError, ValueError:
        found = re.search(r"[^\t\n\r -~\x85\xa0-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]", text)
        line = text.count("\n", 0, found.start() if found else 0) + 1
        raise ComposeError(f"{name}:{line}", "invalid YAML: a character is not allowed; remove it") from None
    return root
