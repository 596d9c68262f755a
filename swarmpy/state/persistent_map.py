"""Rows: mappings by key that are never changed, and that share most of themselves with older ones.

A small one is a plain dict, copied whole. A large one keeps what differs from an older, shared dict beside
it, so that a change costs what it changes and not what there is. Read in whole it is merged first, once.
What does not belong here: what the rows are (snapshot.py).
"""

from __future__ import annotations

from collections.abc import ItemsView, Iterator, KeysView, Mapping, ValuesView
from typing import Any, Generic, TypeVar, cast, overload

V = TypeVar("V")
D = TypeVar("D")

MIN_SHARED_SIZE = 2000
"""Rows from which on a mapping is not copied whole for each change."""
COMPACTION_RATIO = 16
"""What differs is at most this part of what is shared: beyond, all is copied and shared anew."""

_ABSENT: Any = object()
_TOMBSTONE: Any = object()
"""Stands beside the shared rows for one of them that was removed."""


class PersistentMap(Mapping[str, V]):
    """A large mapping: shared rows, and what differs from them."""

    __slots__ = ("_base", "_delta", "_merged", "_size")

    def __init__(self, base: dict[str, V], delta: dict[str, V], size: int) -> None:
        self._base, self._delta, self._size = base, delta, size
        self._merged: dict[str, V] | None = None

    def merged(self) -> dict[str, V]:
        """All rows, as one dict that is not to be changed."""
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
        """What may be shared with a mapping made of this one, and what differs from it, for `edit`."""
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
    def get(self, key: str, /, default: V | D) -> V | D: ...
    def get(self, key: str, /, default: Any = None) -> Any:
        """The row, or the default."""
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
        """All keys."""
        return self.merged().keys()

    def values(self) -> ValuesView[V]:
        """All rows."""
        return self.merged().values()

    def items(self) -> ItemsView[str, V]:
        """All keys and rows."""
        return self.merged().items()


class MapEditor(Generic[V]):
    """A large mapping that is being made of another one, which stays as it is."""

    __slots__ = ("_base", "_delta", "_size")

    def __init__(self, old: Mapping[str, V]) -> None:
        self._size = len(old)
        if isinstance(old, PersistentMap):
            base, delta = old.layers()
            self._base, self._delta = base, dict(delta)
        else:
            self._base, self._delta = cast("dict[str, V]", old), {}

    def get(self, key: str) -> V | None:
        """The row, or None."""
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
        """Remove the row and return it, None where there is none."""
        value = self.get(key)
        if key in self:
            self._size -= 1
            if key in self._base:
                self._delta[key] = _TOMBSTONE
            else:
                del self._delta[key]
        return value

    def finish(self) -> Mapping[str, V]:
        """The new mapping. The edit is over."""
        rows = PersistentMap(self._base, self._delta, self._size)
        if self._size < MIN_SHARED_SIZE or len(self._delta) * COMPACTION_RATIO > len(self._base):
            return rows.merged()
        return rows


EditableMap = dict[str, V] | MapEditor[V]
"""A mapping that is being made of another one. Both are read and changed alike."""


def begin_edit(old: Mapping[str, V]) -> EditableMap[V]:
    """A copy to change; the old mapping stays as it is."""
    return MapEditor(old) if len(old) >= MIN_SHARED_SIZE else dict(old)


def finish_edit(edit: EditableMap[V]) -> Mapping[str, V]:
    """The new mapping. The edit is over."""
    return edit if isinstance(edit, dict) else edit.finish()
