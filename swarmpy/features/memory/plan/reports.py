"""What a node says about its memory: the condition of a lasting shortage, and the reason for a kill."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from swarmpy.features.memory.plan import growth
from swarmpy.features.memory.plan.culprit import MIN_GROWTH
from swarmpy.features.memory.plan.growth import OTHER, Sample
from swarmpy.features.memory.plan.pressure import MIB, Reading
from swarmpy.model import status_text
from swarmpy.model.conditions import MEMORY_PRESSURE, Condition, TaskNote

BEGIN_AFTER, END_AFTER = 10.0, 30.0
"""Seconds for which memory must be short, or sufficient again."""
END_FACTOR = 1.5
"""A shortage ends at this multiple of the mark at which it began."""
REVISE_AFTER = 300.0
"""Seconds between changes of the text, each of which is a Raft log write."""
FIX = "see 'swarmpy stats', then limit or move a service, or add memory"


@dataclass(frozen=True, slots=True)
class Shortage:
    """The node's condition, if it has one."""

    condition: Condition | None = None
    revised_at: float = 0.0
    contradicted_at: float | None = None
    """Since when all readings have said the opposite."""


def follow(shortage: Shortage, reading: Reading, history: Sequence[Sample]) -> Shortage:
    """Return the shortage after a reading."""
    old = shortage.condition
    is_short = reading.available < reading.low_mark * (END_FACTOR if old else 1)
    if is_short != bool(old):
        if shortage.contradicted_at is None:
            return replace(shortage, contradicted_at=reading.at)
        if reading.at - shortage.contradicted_at < (END_AFTER if old else BEGIN_AFTER):
            return shortage
        return Shortage(_describe(reading, history) if is_short else None, reading.at)
    if old is None or reading.at - shortage.revised_at < REVISE_AFTER:
        return Shortage(old, shortage.revised_at)
    new = _describe(reading, history)
    is_same = [note.task_id for note in new.tasks] == [note.task_id for note in old.tasks]
    return Shortage(old if is_same else new, reading.at)


def _describe(reading: Reading, history: Sequence[Sample]) -> Condition:
    uses = history[-1].tasks
    detail = f"{_size(reading.available)} of {_size(reading.total)} is available"
    detail += f", and tasks use {_size(sum(uses.values()))}"
    notes = []
    if uses:
        largest = max(uses, key=uses.__getitem__)
        notes.append(TaskNote(largest, f"is the largest ({_size(uses[largest])})"))
        grown = growth.growths(history)
        fastest = max(uses, key=grown.__getitem__)
        if grown[fastest] >= MIN_GROWTH:
            notes.append(TaskNote(fastest, f"grows fastest (by {_size(grown[fastest])})"))
        if grown[OTHER] > max(grown[fastest], MIN_GROWTH):
            detail += f"; programs other than tasks have grown by {_size(grown[OTHER])}"
    return Condition(MEMORY_PRESSURE, detail, FIX, tuple(notes))


def limit_advice(size: str) -> str:
    """Return the advice to set a memory limit, in YAML that fits on one line."""
    return f"set a limit in the Compose file: 'deploy: {{resources: {{limits: {{memory: {size}}}}}}}'"


def task_reason(use: int, reading: Reading) -> str:
    """Return a killed task's error. The limit that it suggests would have fitted the node."""
    limit = max(use * 3 // 4 // (16 * MIB), 1) * 16
    evidence = f"it had grown to {_size(use)}, which left {_size(reading.available)}"
    return status_text.memory_kill_error(evidence, limit_advice(f"{limit}M"))


def build_reason(reading: Reading) -> str:
    """Return the error of a build that was ended."""
    return (
        f"it was ended to protect the services on its node, which had {_size(reading.available)} of memory "
        "left: free some or add a worker, and deploy the commit again with 'swarmpy stack follow STACK'"
    )


def _size(size: int) -> str:
    return f"{size // MIB:,} MiB"
