"""Parsing and matching of the `filters` parameter of list endpoints.

Both encodings are accepted: Go's `{"k": {"v": true}}` and docker-py's `{"k": ["v"]}`. All keys must match.
Within a key any value may match, except for labels, which must all match.
"""

import json
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field

from swarmpy.api.errors import HttpError


@dataclass(frozen=True, slots=True)
class Filters:
    """Parsed filter values by key."""

    by_key: Mapping[str, tuple[str, ...]] = field(default_factory=dict)

    def get(self, key: str) -> tuple[str, ...]:
        """Return the values for `key`, or an empty tuple."""
        return self.by_key.get(key, ())

    def __contains__(self, key: str) -> bool:
        return bool(self.by_key.get(key))

    def restrict_to(self, allowed: Collection[str]) -> Filters:
        """Return self. Raises HttpError 400 for a key that is not in `allowed`."""
        for key in self.by_key:
            if key not in allowed:
                raise HttpError(400, f"Invalid filter '{key}'")
        return self

    def match_prefix(self, key: str, *texts: str) -> bool:
        """Return whether any of `texts` starts with a value of `key`. True if `key` is not set."""
        items = self.get(key)
        return not items or any(raw_text.startswith(items) for raw_text in texts)

    def match_exact(self, key: str, *texts: str) -> bool:
        """Return whether any of `texts` equals a value of `key`. True if `key` is not set."""
        items = self.get(key)
        return not items or any(raw_text in items for raw_text in texts)

    def match_labels(self, key: str, labels: Mapping[str, str]) -> bool:
        """Return whether every value of `key` (`k` or `k=v`) matches `labels`."""
        return all(_label_matches(value, labels) for value in self.get(key))

    def choices(self, key: str, allowed_values: Iterable[str]) -> tuple[str, ...]:
        """Return the lowercased values of an enumerated filter. An unknown value is a 500, as in Docker."""
        allowed = set(allowed_values)
        matching = []
        for value in self.get(key):
            if value.lower() in allowed:
                matching.append(value.lower())
            elif value:
                raise HttpError(500, f"Invalid {key} filter: '{value}'")
        return tuple(matching)


def encode(items: Mapping[str, Iterable[str]]) -> str:
    """Encode `items` as a `filters` parameter."""
    return json.dumps({key: dict.fromkeys(items, True) for key, items in items.items()})


def _label_matches(value: str, labels: Mapping[str, str]) -> bool:
    key, _, expected = value.partition("=")
    found = labels.get(key)
    return found is not None and (not expected or expected == found)


def parse(raw_text: str) -> Filters:
    """Parse the `filters` parameter. Raises HttpError 400 if it is malformed."""
    if not raw_text:
        return Filters()
    try:
        raw = json.loads(raw_text)
    except ValueError, RecursionError:
        raise HttpError(400, 'invalid filter: it must be JSON such as {"name": ["web"]}') from None
    if raw is None:
        return Filters()
    if not isinstance(raw, dict):
        raise HttpError(400, "invalid filter: it must be a JSON object that maps names to values")
    return Filters({key: _parse_values(key, item) for key, item in raw.items()})


def _parse_values(key: str, item: object) -> tuple[str, ...]:
    if item is None:
        return ()
    if isinstance(item, dict) and all(isinstance(flag, bool) for flag in item.values()):
        return tuple(item)
    if isinstance(item, list) and all(isinstance(entry, str) for entry in item):
        return tuple(item)
    raise HttpError(400, f"invalid filter '{key}': its values must be a list of strings")
