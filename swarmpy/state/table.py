"""A table of the objects of one kind, with a change history for cheap diffs."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import lru_cache, wraps

from swarmpy.model.objects import Object

MAX_HISTORY = 1000
MAX_HISTORY_KEYS = 50_000
"""Limits on a table's history, in changes and in changed IDs. They are large because the leader creates a
draft for each command and planner step, and the next committed state shares only the history before those.
"""


class TableChange:
    """The IDs touched by one change to a table.

    Compared by identity: a table's last change identifies it, and the earlier ones identify its ancestors.
    """

    __slots__ = ("keys", "total")

    def __init__(self, keys: Iterable[str] = (), before: int = 0) -> None:
        self.keys = frozenset(keys)
        self.total = before + len(self.keys)
        """Cumulative number of IDs touched by this and all earlier changes."""


@dataclass(frozen=True, slots=True)
class Table[O: Object]:
    """Objects of one kind, by ID."""

    rows: Mapping[str, O] = field(default_factory=dict)
    history: tuple[TableChange, ...] = field(
        default_factory=lambda: (TableChange(),), compare=False, repr=False
    )
    """Recent changes, oldest first. Used only to speed up `changed_ids`."""

    def get(self, key: str) -> O | None:
        """Return the object with this full ID, or None."""
        return self.rows.get(key)

    def __getitem__(self, key: str) -> O:
        return self.rows[key]

    def __contains__(self, key: str) -> bool:
        return key in self.rows

    def __len__(self) -> int:
        return len(self.rows)

    def __iter__(self) -> Iterator[O]:
        """Iterate over the objects in ID order."""
        return map(self.rows.__getitem__, sorted(self.rows))

    def with_rows(self, rows: Mapping[str, O], keys: Iterable[str]) -> Table[O]:
        """Return a table with new `rows`, which may differ from the current ones only at `keys`."""
        history = self.history
        if len(history) >= MAX_HISTORY or history[-1].total - history[0].total > MAX_HISTORY_KEYS:
            history = history[len(history) // 2 :]
        return Table(rows, (*history, TableChange(keys, history[-1].total)))


def changed_ids[O: Object](old: Table[O], new: Table[O]) -> set[str]:
    """Return a superset of the IDs whose objects differ between the two tables.

    The cost is proportional to the changes since their common ancestor if it is still in the history, and
    otherwise to the size of the tables.
    """
    if old is new:
        return set()
    touched: set[str] = set()
    old_position = len(old.history) - 1
    new_position = len(new.history) - 1
    while old_position >= 0 and new_position >= 0:
        old_change = old.history[old_position]
        new_change = new.history[new_position]
        if old_change is new_change:
            return touched
        # Totals grow along a history, so the change with the larger total cannot be a common ancestor.
        if old_change.total >= new_change.total:
            touched |= old_change.keys
            old_position -= 1
        if new_change.total >= old_change.total:
            touched |= new_change.keys
            new_position -= 1
    before = old.rows
    after = new.rows
    changed = {key for key, item in after.items() if before.get(key) is not item}
    return changed | (before.keys() - after.keys())


@dataclass(frozen=True, slots=True)
class _Key[O: Object]:
    """A table as a cache key. Its last change identifies it."""

    change: TableChange
    table: Table[O] = field(compare=False)


def cached_by_table[O: Object, R](derive: Callable[[Table[O]], R]) -> Callable[[Table[O]], R]:
    """Decorate a function of one table, so that it caches its results for the last two tables."""
    cached = lru_cache(maxsize=2)(lambda key: derive(key.table))
    return wraps(derive)(lambda table: cached(_Key(table.history[-1], table)))
