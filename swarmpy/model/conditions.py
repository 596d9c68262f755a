"""Node conditions: faults of a machine that stays up, which its agent detects and reports."""

from collections.abc import Iterable

import msgspec

DISK_FAILURE = "disk-failure"
"""A disk fails, hangs or has turned read-only. The node starts no task."""
MEMORY_PRESSURE = "memory-pressure"
ENGINE_FIREWALL = "engine-firewall"
"""The Engine's firewall rules are gone, so containers cannot reach the outside."""

LABELS = {
    DISK_FAILURE: "Disk failure",
    MEMORY_PRESSURE: "Short of memory",
    ENGINE_FIREWALL: "No outbound traffic",
}
"""The label of each kind's problem."""
STALL = "stall"
MAX_TEXT = 500
MAX_TASKS = 4


class TaskNote(msgspec.Struct, frozen=True, gc=False):
    """A text that follows a task's name. Only those who may see the task are told either."""

    task_id: str
    text: str


class Condition(msgspec.Struct, frozen=True, gc=False):
    """A fault that lasts. Whoever may list nodes sees its texts, and each change is a Raft log write."""

    kind: str
    detail: str = ""
    fix: str = ""
    tasks: tuple[TaskNote, ...] = ()


class Incident(msgspec.Struct, frozen=True, gc=False):
    """A `STALL`, or the start of a condition. It reaches the timeline even if no leader heard it in time."""

    kind: str
    number: int = 0
    """Tells it from the previous incident of its kind."""
    text: str = ""


def printable(text: str) -> str:
    """Return a node's text as one line of bounded length."""
    return "".join(filter(str.isprintable, text[:MAX_TEXT]))


def sanitize(reported: Iterable[Condition]) -> tuple[Condition, ...]:
    """Return a node's report with at most one condition of each known kind, and with bounded texts."""
    known = {one.kind: one for one in reported if one.kind in LABELS}
    return tuple(map(_bounded, known.values()))


def _bounded(condition: Condition) -> Condition:
    notes = (TaskNote(printable(note.task_id), printable(note.text)) for note in condition.tasks[:MAX_TASKS])
    return Condition(condition.kind, printable(condition.detail), printable(condition.fix), tuple(notes))


def sanitize_incidents(reported: Iterable[Incident]) -> tuple[Incident, ...]:
    """Like `sanitize`, for incidents."""
    known = {one.kind: one for one in reported if one.kind in LABELS or one.kind == STALL}
    return tuple(Incident(kind, one.number, printable(one.text)) for kind, one in known.items())
