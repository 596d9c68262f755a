"""Placement constraints: `KEY==VALUE` and `KEY!=VALUE`, their grammar and when a node satisfies them.

Used by placement, the global planner, the enforcer and by admission, which refuses what does not parse.
What does not belong here: the other filters (filters.py), choosing a node (ranking.py).
"""

from __future__ import annotations

import ipaddress
import re
from dataclasses import dataclass
from difflib import get_close_matches
from functools import lru_cache

from swarmpy.model.objects import Node

_OPERATORS = ("==", "!=")
# The grammar is SwarmKit's (manager/constraint): a key of two or more word characters; a value free of
# characters that are or may become operators.
_KEY_PATTERN = re.compile(r"[a-z_][a-z0-9\-_.]+\Z", re.IGNORECASE)
_VALUE_PATTERN = re.compile(r"[a-z0-9:\-_\s.*()?+\[\]\\^$|/]+\Z", re.IGNORECASE)

NODE_LABEL_PREFIX = "node.labels."
ENGINE_LABEL_PREFIX = "engine.labels."
NODE_PROPERTIES = (
    "node.id",
    "node.hostname",
    "node.ip",
    "node.role",
    "node.platform.os",
    "node.platform.arch",
)
"""Keys beside the labels."""


@dataclass(frozen=True, slots=True)
class Constraint:
    """`key` must (not, with `equal` False) have `value`; values compare without regard to case."""

    key: str
    equal: bool
    value: str

    def __str__(self) -> str:
        """As a user writes it."""
        return f"{self.key}{'==' if self.equal else '!='}{self.value}"

    def matches(self, node: Node) -> bool:
        """Whether the node satisfies it. An unknown key or a malformed address is never satisfied."""
        if self.key.lower() == "node.ip":
            return self._matches_address(node.status.address)
        actual = lookup(self.key, node)
        return actual is not None and (actual.lower() == self.value.lower()) == self.equal

    def _matches_address(self, address: str) -> bool:
        try:
            network = ipaddress.ip_network(self.value, strict=False)
        except ValueError:
            return False
        try:
            inside = ipaddress.ip_address(address) in network
        except ValueError:
            inside = False
        return inside == self.equal


def suggest_correction(constraint: Constraint) -> str:
    """What to correct in a constraint that no node can ever satisfy, "" in one that some could."""
    lower = constraint.key.lower()
    if lower == "node.ip":
        try:
            ipaddress.ip_network(constraint.value, strict=False)
        except ValueError:
            return f"correct the address in {constraint}: an IP address or a subnet is expected"
        return ""
    prefix, _, label = lower.rpartition(".")
    if lower in NODE_PROPERTIES or (label and lower.startswith((NODE_LABEL_PREFIX, ENGINE_LABEL_PREFIX))):
        return ""
    if label and prefix in {"node.label", "engine.label"}:
        return f"write {prefix}s.{constraint.key.rpartition('.')[2]} for {constraint.key}"
    close_matches = get_close_matches(lower, NODE_PROPERTIES, 1, cutoff=0.8)
    if close_matches:
        return f"write {close_matches[0]} for {constraint.key}"
    return (
        f"correct the name {constraint.key}: constraints know {', '.join(NODE_PROPERTIES)}, {NODE_LABEL_PREFIX}NAME or "
        f"{ENGINE_LABEL_PREFIX}NAME"
    )


def lookup(key: str, node: Node) -> str | None:
    """What the node has for a constraint's key: "" for a missing label, None for an unknown key.

    Label names are case-sensitive, everything before them is not. The role is the node's actual one.
    """
    lower = key.lower()
    description = node.description
    properties = {
        "node.id": node.id,
        "node.hostname": description.hostname,
        "node.ip": node.status.address,
        "node.role": node.role.api_name,
        "node.platform.os": description.os,
        "node.platform.arch": description.architecture,
    }
    if lower in properties:
        return properties[lower]
    if lower.startswith(NODE_LABEL_PREFIX) and len(key) > len(NODE_LABEL_PREFIX):
        return node.view.labels.get(key[len(NODE_LABEL_PREFIX) :], "")
    if lower.startswith(ENGINE_LABEL_PREFIX) and len(key) > len(ENGINE_LABEL_PREFIX):
        return description.engine_labels.get(key[len(ENGINE_LABEL_PREFIX) :], "")
    return None


@lru_cache(maxsize=10_000)
def parse(text: str) -> Constraint:
    """Parse one constraint. Raises ValueError with SwarmKit's sentence."""
    for operator in _OPERATORS:
        key, separator, value = text.partition(operator)
        if not separator:
            continue
        key, value = key.strip(), value.strip()
        if not _KEY_PATTERN.match(key):
            raise ValueError(f"key '{key}' is invalid")
        if not _VALUE_PATTERN.match(value):
            raise ValueError(f"value '{value}' is invalid")
        return Constraint(key, operator == "==", value)
    raise ValueError(f"constraint expected one operator from {', '.join(_OPERATORS)}")


@lru_cache(maxsize=10_000)
def parse_all(expressions: tuple[str, ...]) -> tuple[Constraint, ...] | None:
    """The constraints of a template; None where one does not parse (admission refuses it, an older
    version of the program may not have): then no node satisfies them."""
    try:
        return tuple(parse(text) for text in expressions)
    except ValueError:
        return None


def node_matches(expressions: tuple[str, ...], node: Node) -> bool:
    """Whether the node satisfies every constraint."""
    if not expressions:
        return True
    parsed = parse_all(expressions)
    return parsed is not None and all(constraint.matches(node) for constraint in parsed)
