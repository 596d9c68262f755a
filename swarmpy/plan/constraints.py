"""Parsing and evaluation of placement constraints: `KEY==VALUE` and `KEY!=VALUE`."""

import ipaddress
import re
from dataclasses import dataclass
from difflib import get_close_matches
from functools import lru_cache

from swarmpy.model.objects import Node

_OPERATORS = ("==", "!=")
# SwarmKit's grammar (manager/constraint): the key has two or more word characters, and the value has no
# characters that are, or may become, operators.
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
"""Valid constraint keys other than labels."""


@dataclass(frozen=True, slots=True)
class Constraint:
    """A constraint that `key` equals `value`, or differs if `equal` is False. Values are case-insensitive."""

    key: str
    equal: bool
    value: str

    def __str__(self) -> str:
        """Format the constraint as an expression."""
        return f"{self.key}{'==' if self.equal else '!='}{self.value}"

    @property
    def is_node_set(self) -> bool:
        """Whether the constraint lists several nodes, as `node.id==A|B`. Swarm has no such form."""
        return self.key.lower() == "node.id" and "|" in self.value

    def matches(self, node: Node) -> bool:
        """Return whether the node satisfies the constraint. An unknown key or malformed address never
        matches.
        """
        if self.key.lower() == "node.ip":
            return self._matches_address(node.status.address)
        if self.is_node_set:
            return (node.id.lower() in self.value.lower().split("|")) == self.equal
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
    """Suggest a fix for a constraint that no node can ever satisfy; return "" for any other."""
    lower = constraint.key.lower()
    if lower == "node.ip":
        try:
            ipaddress.ip_network(constraint.value, strict=False)
        except ValueError:
            return f"correct the address in {constraint}: it must be an IP address or a subnet"
        return ""
    prefix, _, label = lower.rpartition(".")
    if lower in NODE_PROPERTIES or (label and lower.startswith((NODE_LABEL_PREFIX, ENGINE_LABEL_PREFIX))):
        return ""
    if label and prefix in {"node.label", "engine.label"}:
        return f"use {prefix}s.{constraint.key.rpartition('.')[2]} instead of {constraint.key}"
    close_matches = get_close_matches(lower, NODE_PROPERTIES, 1, cutoff=0.8)
    if close_matches:
        return f"use {close_matches[0]} instead of {constraint.key}"
    return (
        f"correct the key {constraint.key}: it must be {', '.join(NODE_PROPERTIES)}, "
        f"{NODE_LABEL_PREFIX}NAME or {ENGINE_LABEL_PREFIX}NAME"
    )


def lookup(key: str, node: Node) -> str | None:
    """Return the node's value for a constraint key: "" for a missing label, None for an unknown key.

    Label names are case-sensitive, but their prefixes are not. The role is the actual role, not the desired
    one.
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
    """Parse one constraint. Raises ValueError with SwarmKit's message."""
    for operator in _OPERATORS:
        key, separator, value = text.partition(operator)
        if not separator:
            continue
        key = key.strip()
        value = value.strip()
        if not _KEY_PATTERN.match(key):
            raise ValueError(f"key '{key}' is invalid")
        if not _VALUE_PATTERN.match(value):
            raise ValueError(f"value '{value}' is invalid")
        return Constraint(key, operator == "==", value)
    raise ValueError(f"constraint expected one operator from {', '.join(_OPERATORS)}")


@lru_cache(maxsize=10_000)
def parse_all(expressions: tuple[str, ...]) -> tuple[Constraint, ...] | None:
    """Parse a template's constraints. Return None, which matches no node, if one is invalid; an older version
    may have admitted it.
    """
    try:
        return tuple(parse(text) for text in expressions)
    except ValueError:
        return None


def node_matches(expressions: tuple[str, ...], node: Node) -> bool:
    """Return whether the node satisfies every constraint."""
    if not expressions:
        return True
    parsed = parse_all(expressions)
    return parsed is not None and all(constraint.matches(node) for constraint in parsed)
