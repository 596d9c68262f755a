"""Client operation histories and linearizability checks.

There are two methods, which the tests compare. `check_indexed` with `check_effects` runs in near-linear time
but needs the log index at which each operation took effect. `is_linearizable` needs no index and searches
instead (Wing and Gong 1993, with the memoization of Lowe 2017).
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Any

INFINITY = float("inf")


@dataclass(slots=True)
class Op:
    """One client operation on a register. Times are in virtual seconds.

    `kind` is read, write or cas. `value` is the value read or written, and `expected` the value that a cas
    compares with. `ok` is None if the outcome is unknown and False if the operation was definitely rejected.
    `matched` is whether a cas succeeded. `index` is the log index at which the operation took effect, and
    `read_index` that of the client's preceding read.
    """

    client: int
    kind: str
    key: str
    started_at: float
    ended_at: float = INFINITY
    value: Any = None
    expected: Any = None
    ok: bool | None = None
    matched: bool = True
    index: int = 0
    read_index: int = 0

    def __str__(self) -> str:
        what = f"cas {self.expected}->{self.value}" if self.kind == "cas" else f"{self.kind} {self.value}"
        if self.ok is None:
            outcome = "?"
        elif self.ok and self.matched:
            outcome = "ok"
        else:
            outcome = "no"
        return (
            f"client {self.client} {what} on {self.key} "
            f"[{self.started_at:.4f}, {self.ended_at:.4f}] {outcome} @{self.index}"
        )


StatesByIndex = Mapping[int, Mapping[str, Any]]
"""The values of all keys after each log index, including index 0."""


def check_indexed(ops: Sequence[Op], states: StatesByIndex) -> str | None:
    """Check reads and operation order against the log. Return an error message, or None.

    Real-time order must hold: an operation that started after another ended must not take effect before it.
    """
    done = [op for op in ops if op.ok]
    for op in done:
        seen = states.get(op.index)
        if seen is None:
            return f"{op} took effect at an index that no manager applied"
        if op.kind == "read" and seen.get(op.key) != op.value:
            return f"{op} should have read {seen.get(op.key)!r}"
    events = sorted(
        [(op.started_at, 1, op) for op in done] + [(op.ended_at, 0, op) for op in done],
        key=lambda event: event[:2],
    )
    latest: Op | None = None
    for _, is_start, op in events:
        if is_start:
            if latest is not None and op.index < latest.index:
                return f"{op} took effect before an operation that had already completed: {latest}"
            if latest is not None and op.kind != "read" and op.index == latest.index:
                return f"{op} was observed by an operation that had already completed: {latest}"
        elif latest is None or op.index > latest.index:
            latest = op
    return None


def check_effects(ops: Iterable[Op], states: StatesByIndex, *, allow_rollback: bool = False) -> str | None:
    """Check that writes had the effect reported to their clients. Return an error message, or None.

    Acknowledged writes must be present, rejected writes absent, and a cas must succeed exactly when its
    expected value matches. With `allow_rollback`, an entry may hold several changes and the system may
    restore a key's earlier value, also right after a write in the same entry.
    """
    acked_writes: dict[tuple[str, int], list[Op]] = {}
    ambiguous = set[tuple[str, Any]]()
    past_values = set[tuple[str, Any]]()
    for op in ops:
        if op.kind != "read" and op.ok:
            acked_writes.setdefault((op.key, op.index), []).append(op)
        elif op.kind != "read" and op.ok is None:
            ambiguous.add((op.key, op.value))
    for before, index in pairwise(sorted(states)):
        old = states[before]
        new = states[index]
        for key in sorted(old.keys() | new.keys()):
            old_value = old.get(key)
            value = new.get(key)
            writes = acked_writes.pop((key, index), [])
            past_values.add((key, old_value))
            is_earlier = allow_rollback and value not in (None, old_value) and (key, value) in past_values
            written = writes[0].value if is_earlier and len(writes) == 1 and writes[0].matched else value
            reason = _explain_mismatch(writes, old_value, written)
            restored = is_earlier and not writes
            unanswered = (allow_rollback or not writes) and value != old_value and (key, value) in ambiguous
            if reason is not None and not restored and not unanswered:
                return f"{reason}: {key} was {old_value!r} and became {value!r} at index {index}"
    lost = [
        op
        for index_writes in acked_writes.values()
        for op in index_writes
        if op.matched and op.value is not None
    ]
    return f"{lost[0]} was acknowledged but had no effect" if lost else None


def _explain_mismatch(writes: Sequence[Op], old_value: Any, value: Any) -> str | None:
    """Return an error message unless `writes`, all in one log entry, turn `old_value` into `value`."""
    if not writes:
        return None if value == old_value else "no accepted write explains the change"
    if len(writes) > 1:  # applied in sequence
        last = [op.value if op.matched else old_value for op in writes]
        return None if value in last else f"none of {len(writes)} writes explains the result"
    [op] = writes
    if op.kind == "cas" and op.matched != (old_value == op.expected):
        return f"{op} returned the wrong result"
    expected = op.value if op.matched else old_value
    return None if value == expected else f"{op} does not explain the result"


def is_linearizable(ops: Sequence[Op], initial: Any = None) -> bool:
    """Whether one register's history is linearizable. The cost can be exponential, so keep it small.

    An operation with an unknown outcome may take effect at any time after it started, or never.
    """
    history = [op for op in ops if op.ok is not False and not (op.ok is None and op.kind == "read")]
    ends = [INFINITY if op.ok is None else op.ended_at for op in history]
    required = sum(1 << bit for bit, op in enumerate(history) if op.ok)
    seen: set[tuple[int, Any]] = set()
    stack: list[tuple[int, Any]] = [(0, initial)]
    while stack:
        done, value = stack.pop()
        if done & required == required:
            return True
        if (done, value) in seen:
            continue
        seen.add((done, value))
        horizon = min(end for bit, end in enumerate(ends) if not done >> bit & 1)
        for position, op in enumerate(history):
            if done >> position & 1 or op.started_at > horizon:
                continue
            legal, after = _apply_op(op, value)
            if legal:
                stack.append((done | 1 << position, after))
    return False


def _apply_op(op: Op, value: Any) -> tuple[bool, Any]:
    """Return whether `op` is legal on `value`, and the resulting value."""
    if op.kind == "read":
        return op.value == value, value
    if op.kind == "write":
        return True, op.value
    matches = op.expected == value
    if op.ok is None:
        return True, op.value if matches else value
    return op.matched == matches, op.value if matches else value
