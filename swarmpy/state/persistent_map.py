"""Immutable maps with structural sharing.

A small map is a plain dict that is copied on every edit. A large one is a shared base dict plus a delta, so
the cost of an edit does not grow with the whole map. Iteration merges the two once and caches the result.
"""

from collections.abc import ItemsView, Iterator, KeysView, Mapping, ValuesView
from typing import Any, cast, overload

MIN_SHARED_SIZE = 2000
"""Size from which a map is shared instead of copied on each edit."""
COMPACTION_RATIO = 16
"""The delta is merged into a new base once it exceeds 1/COMPACTION_RATIO of the base's size."""

_ABSENT: Any = object()
_TOMBSTONE: Any = object()
"""Marks, in the delta, a key that was removed from the base."""


class PersistentMap[V](Mapping[str, V]):
    """An immutable map stored as a shared base and a delta."""

    __slots__ = ("_base", "_delta", "_merged", "_size")

    def __init__(self, base: dict[str, V], delta: dict[str, V], size: int) -> None:
        self._base = base
        self._delta = delta
        self._size = size
        self._merged: dict[str, V] | None = None

    def merged(self) -> dict[str, V]:
        """Return all entries as one dict, which the caller must not modify."""
        merged = self._merged
        if merged is None:
            merged = dict(self._base)
            for key, value in self._delta.items():
                if value is _TOMBSTONE:
                    del merged[key]
                else:
                    merged[key] = value
            self._merged = merged
        return merged

    def layers(self) -> tuple[dict[str, V], dict[str, V]]:
        """Return the (base, delta) from which a `MapEditor` starts."""
        return (self._base, self._delta) if self._merged is None else (self._merged, {})

    def __getitem__(self, key: str) -> V:
        value: V = self._delta.get(key, _ABSENT)
        if value is _ABSENT:
            return self._base[key]
        if value is _TOMBSTONE:
            raise KeyError(key)
        return value

    @overload
    def get(self, key: str, /) -> V | None: ...
    @overload
    def get[D](self, key: str, /, default: V | D) -> V | D: ...
    def get(self, key: str, /, default: Any = None) -> Any:
        """Return the value for `key`, or `default`."""
        value = self._delta.get(key, _ABSENT)
        if value is _ABSENT:
            return self._base.get(key, default)
        return default if value is _TOMBSTONE else value

    def __contains__(self, key: object) -> bool:
        value = self._delta.get(cast("str", key), _ABSENT)
        return key in self._base if value is _ABSENT else value is not _TOMBSTONE

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[str]:
        return iter(self.merged())

    def keys(self) -> KeysView[str]:
        """Return a view of the keys."""
        return self.merged().keys()

    def values(self) -> ValuesView[V]:
        """Return a view of the values."""
        return self.merged().values()

    def items(self) -> ItemsView[str, V]:
        """Return a view of the (key, value) pairs."""
        return self.merged().items()


class MapEditor[V]:
    """Builds a modified copy of a large map, leaving the original unchanged."""

    __slots__ = ("_base", "_delta", "_size")

    def __init__(self, old: Mapping[str, V]) -> None:
        self._size = len(old)
        if isinstance(old, PersistentMap):
            base, delta = old.layers()
            self._base = base
            self._delta = dict(delta)
        else:
            self._base = cast("dict[str, V]", old)
            self._delta = {}

    def get(self, key: str) -> V | None:
        """Return the value for `key`, or None."""
        value = self._delta.get(key, _ABSENT)
        if value is _ABSENT:
            return self._base.get(key)
        return None if value is _TOMBSTONE else value

    def __contains__(self, key: str) -> bool:
        value = self._delta.get(key, _ABSENT)
        return key in self._base if value is _ABSENT else value is not _TOMBSTONE

    def __setitem__(self, key: str, value: V) -> None:
        current = self._delta.get(key, _ABSENT)
        if current is _TOMBSTONE or (current is _ABSENT and key not in self._base):
            self._size += 1
        self._delta[key] = value

    def pop(self, key: str, default: None = None) -> V | None:
        """Remove `key` and return its value, or None if it is absent."""
        value = self.get(key)
        if key in self:
            self._size -= 1
            if key in self._base:
                self._delta[key] = _TOMBSTONE
            else:
                del self._delta[key]
        return value

    def finish(self) -> Mapping[str, V]:
        """Return the new map. The editor must not be used afterwards."""
        rows = PersistentMap(self._base, self._delta, self._size)
        if self._size < MIN_SHARED_SIZE or len(self._delta) * COMPACTION_RATIO > len(self._base):
            return rows.merged()
        return rows


type EditableMap[V] = dict[str, V] | MapEditor[V]
"""A map under construction. Both variants support the same reads and writes."""


def begin_edit[V](old: Mapping[str, V]) -> EditableMap[V]:
    """Return an editable copy of `old`."""
    return MapEditor(old) if len(old) >= MIN_SHARED_SIZE else dict(old)


def finish_edit[V](edit: EditableMap[V]) -> Mapping[str, V]:
    """Return the new map. `edit` must not be used afterwards."""
    return edit if isinstance(edit, dict) else edit.finish()
