"""A table: the objects of one kind by id, and which of them the last changes touched.

What belongs here: reading a table, and what may differ between two of them. What does not: how changes are
applied (snapshot.py), how rows are shared (persistent_map.py).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from swarmpy.model.objects import Object

O = TypeVar("O", bound=Object)  # noqa: E741  the customary letter for an object

MAX_HISTORY = 1000
MAX_HISTORY_KEYS = 50_000
"""Changes that a table remembers at most, and ids that they touched: a leader makes a draft for each command
of a batch and for each step of a plan, and the next world shares but what was before them."""


class TableChange:
    """One change of a table: the ids that it touched. No two are the same, so a table's last trace says
    which table it is, and its earlier ones which tables it was made of."""

    __slots__ = ("keys", "total")

    def __init__(self, keys: Iterable[str] = (), before: int = 0) -> None:
        self.keys = frozenset(keys)
        self.total = before + len(self.keys)
        """Ids touched by it and all before it."""


@dataclass(frozen=True, slots=True)
class Table(Generic[O]):
    """Objects of one kind by id."""

    rows: Mapping[str, O] = field(default_factory=dict)
    history: tuple[TableChange, ...] = field(
        default_factory=lambda: (TableChange(),), compare=False, repr=False
    )
    """The last changes that made it, oldest first. Nothing but a shorter way for `differing`."""

    def get(self, key: str) -> O | None:
        """The object with that full id."""
        return self.rows.get(key)

    def __getitem__(self, key: str) -> O:
        return self.rows[key]

    def __contains__(self, key: str) -> bool:
        return key in self.rows

    def __len__(self) -> int:
        return len(self.rows)

    def __iter__(self) -> Iterator[O]:
        """Objects by id."""
        rows = self.rows
        return (rows[key] for key in sorted(rows))

    def with_rows(self, rows: Mapping[str, O], keys: Iterable[str]) -> Table[O]:
        """The table with other rows, of which only those of the keys may differ."""
        history = self.history
        if len(history) >= MAX_HISTORY or history[-1].total - history[0].total > MAX_HISTORY_KEYS:
            history = history[len(history) // 2 :]
        return Table(rows, (*history, TableChange(keys, history[-1].total)))


def changed_ids(old: Table[O], new: Table[O]) -> set[str]:
    """Ids of all objects that are not the same in both tables, and maybe of some that are. Costs what was
    changed since the table that both were made of, if that is not long ago, else what they hold."""
    if old is new:
        return set()
    touched: set[str] = set()
    old_position, new_position = len(old.history) - 1, len(new.history) - 1
    while old_position >= 0 and new_position >= 0:
        old_change, new_change = old.history[old_position], new.history[new_position]
        if old_change is new_change:
            return touched
        # Totals grow with each trace. So of two different ones the one with more is in its own table alone.
        if old_change.total >= new_change.total:
            touched |= old_change.keys
            old_position -= 1
        if new_change.total >= old_change.total:
            touched |= new_change.keys
            new_position -= 1
    before, after = old.rows, new.rows
    changed = {key for key, item in after.items() if before.get(key) is not item}
    return changed | (before.keys() - after.keys())
