"""Histories of clients, and whether they are linearizable.

What belongs here: the record of what clients saw, and two ways to judge it: `check_indexed` with
`check_effects`, nearly linear, for systems whose answers carry the log index at which they took effect; and
`linearizable`, which searches (Wing and Gong 1993, with the memo of Lowe 2017) and needs no index. The tests
hold one against the other. What does not: who writes the histories.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Any

INFINITY = float("inf")


@dataclass(slots=True)
class Op:
    """One operation of a client on a register. Times in virtual seconds.

    `kind` is read, write or cas; `value` what was read or is to be written; `expected` the cas's guess.
    `ok` None: the outcome is unknown; False: definitely refused. `took`: whether a cas matched. `index`: the
    log index at which it took effect; `saw`: that of what its client had read before.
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
        outcome = "?" if self.ok is None else ("ok" if self.ok and self.matched else "no")
        return f"client {self.client} {what} on {self.key} [{self.started_at:.4f}, {self.ended_at:.4f}] {outcome}" \
               f" @{self.index}"  # fmt: skip


StatesByIndex = Mapping[int, Mapping[str, Any]]
"""The keys' values after each index of the log, those of index 0 included."""


def check_indexed(ops: Sequence[Op], states: StatesByIndex) -> str | None:
    """Why reads and the order of all operations are not linearizable, given what the log says, or None.

    Answers must respect real time: an operation that began after another ended must not have taken effect
    before it.
    """
    done = [op for op in ops if op.ok]
    for op in done:
        seen = states.get(op.index)
        if seen is None:
            return f"{op} took effect at an index that no manager applied"
        if op.kind == "read" and seen.get(op.key) != op.value:
            return f"{op} should have read {seen.get(op.key)!r}"
    events = sorted([(op.started_at, 1, op) for op in done] + [(op.ended_at, 0, op) for op in done],
                    key=lambda event: event[:2])  # fmt: skip
    latest: Op | None = None
    for _, is_start, op in events:
        if is_start:
            if latest is not None and op.index < latest.index:
                return f"{op} began after this had ended, but took effect before it: {latest}"
            if latest is not None and op.kind != "read" and op.index == latest.index:
                return f"{op} began after this had ended, yet was already seen by it: {latest}"
        elif latest is None or op.index > latest.index:
            latest = op
    return None


def check_effects(ops: Iterable[Op], states: StatesByIndex, *, allow_rollback: bool = False) -> str | None:
    """Why writes did not do what their clients were told, or None: what was acknowledged is there, what was
    refused is not, and a cas took where its guess was right. `back`: an entry may hold several changes, and
    the system may put back what a key held before."""
    acked_writes: dict[tuple[str, int], list[Op]] = {}
    ambiguous, past_values = set[tuple[str, Any]](), set[tuple[str, Any]]()
    for op in ops:
        if op.kind != "read" and op.ok:
            acked_writes.setdefault((op.key, op.index), []).append(op)
        elif op.kind != "read" and op.ok is None:
            ambiguous.add((op.key, op.value))
    for before, index in pairwise(sorted(states)):
        old, new = states[before], states[index]
        for key in sorted(old.keys() | new.keys()):
            old_value, value, writes = old.get(key), new.get(key), acked_writes.pop((key, index), [])
            past_values.add((key, old_value))
            reason = _explain_mismatch(writes, old_value, value)
            restored = allow_rollback and not writes and value is not None and (key, value) in past_values
            unanswered = (allow_rollback or not writes) and value != old_value and (key, value) in ambiguous
            if reason is not None and not restored and not unanswered:
                return f"{reason}: {key} was {old_value!r} and became {value!r} at index {index}"
    lost = [
        op
        for index_writes in acked_writes.values()
        for op in index_writes
        if op.matched and op.value is not None
    ]
    return f"{lost[0]} was acknowledged, and had no effect" if lost else None


def _explain_mismatch(writes: Sequence[Op], old_value: Any, value: Any) -> str | None:
    """What is wrong with these answers about one entry of the log, which made `value` of what was there."""
    if not writes:
        return None if value == old_value else "nobody wrote this who was not refused"
    if len(writes) > 1:  # one after the other
        last = [op.value if op.matched else old_value for op in writes]
        return None if value in last else f"none of {len(writes)} writes did this"
    [op] = writes
    if op.kind == "cas" and op.matched != (old_value == op.expected):
        return f"{op} was answered wrongly"
    return None if value == (op.value if op.matched else old_value) else f"{op} did not do this"


def is_linearizable(ops: Sequence[Op], initial: Any = None) -> bool:
    """Whether one register's history is linearizable. For small histories: the cost may be exponential.

    Operations of unknown outcome may have taken effect at any time after they began, or never.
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
    """Whether the operation may take effect on this value, and the value after it."""
    if op.kind == "read":
        return op.value == value, value
    if op.kind == "write":
        return True, op.value
    matches = op.expected == value
    if op.ok is None:
        return True, op.value if matches else value
    return op.matched == matches, op.value if matches else value
