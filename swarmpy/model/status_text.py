"""Typed reasons for the statuses that are stored as text alone.

Docker's API gives a task, an update and a node a message but no reason code, and every release has stored
only that message. The phrases here are therefore a stored format and must not be reworded. Writers build
their messages from them, and readers call the functions below instead of searching a message.
tests/upgrade/test_reasons.py checks both sides against what a release wrote.
"""

import re
from typing import Literal, NamedTuple

from swarmpy.model.lifecycle import UNHEALTHY

INSUFFICIENT_RESOURCES = "insufficient resources"
HOST_PORT_IN_USE = "host-mode port already in use"
MAX_REPLICAS_EXCEEDED = "max replicas per node limit exceed"
CONSTRAINTS_NOT_SATISFIED = "scheduling constraints not satisfied"
MESSAGE_ROLLED_BACK = "update rolled back"
"""Begins the message of a rollback that a failure has started."""
MESSAGE_MAY_HAVE_MIGRATED = "it was not rolled back, because the new image may have migrated the data in"
MESSAGE_LEFT_NAMESPACES = "shut down with the task whose namespaces it shares"
CLEAN_EXIT = "exit code 0"
"""The cause that the API gives for a crash loop whose tasks end without an error."""
START_PERIOD_ADVICE = "if the start needs longer, set the health check's start_period"
MISSING_SOURCE = "bind source path does not exist"
"""How the Engine rejects a task whose bind source its node lacks."""
_SLOW_START = "it may be migrating its data, and "
_WAITING = "waiting for"
_DUPLICATE = "a copy of this node at "
OUT_OF_MEMORY = "out of memory"
"""The cause of an exit after a kill by the kernel."""
_GUARD_KILL = "killed before its node ran out of memory: "
PHRASES = (
    *(UNHEALTHY, f"{MESSAGE_ROLLED_BACK} because ", MESSAGE_MAY_HAVE_MIGRATED, MISSING_SOURCE),
    *(OUT_OF_MEMORY, _GUARD_KILL, "task: non-zero exit", f"{_WAITING} volume "),
)
"""The phrases that the masking of secrets must leave as they are, even if a password equals one of their
words.
"""
_EXIT = re.compile(r"^task: non-zero exit \(-?\d+\): ")

PendingReason = Literal[
    "volume-busy",
    "volume-blocked",
    "service-busy",
    "resources",
    "host-port",
    "max-replicas",
    "constraints",
    "other",
]
"""Why a task has no node. The wait for a busy volume or service ends by itself, while the wait for a blocked
volume needs a person to act.
"""
VOLUME_REASONS: tuple[PendingReason, ...] = ("volume-busy", "volume-blocked")
UpdateReason = Literal["rolled-back", "may-have-migrated", "other"]

_FILTER_REASONS: dict[str, PendingReason] = {
    INSUFFICIENT_RESOURCES: "resources",
    HOST_PORT_IN_USE: "host-port",
    MAX_REPLICAS_EXCEEDED: "max-replicas",
    CONSTRAINTS_NOT_SATISFIED: "constraints",
}
"""If nodes are rejected for several reasons, the first of these counts."""


def volume_wait_error(subject: str, remedy: str) -> str:
    """Return the error of a task that waits for `subject`, which has no colon."""
    return f"{_WAITING} {subject}: {remedy}" if remedy else f"{_WAITING} {subject}"


def without_remedy(error: str) -> str:
    """Return a `volume_wait_error` without its remedy."""
    return error.partition(": ")[0]


def pending_reason(error: str) -> PendingReason:
    """Return why a task with this error has no node."""
    if error.startswith(f"{_WAITING} volume "):
        return "volume-busy" if without_remedy(error) == error else "volume-blocked"
    if error.startswith(f"{_WAITING} service "):
        return "service-busy" if without_remedy(error) == error else "other"
    for phrase, reason in _FILTER_REASONS.items():
        if phrase in error:
            return reason
    return "other"


def lacks_bind_source(error: str) -> bool:
    """Return whether the task with this error was rejected for a path that its node does not have."""
    return MISSING_SOURCE in error


def failed_health_check(error: str) -> bool:
    """Return whether the task with this error fails its health check, or was stopped for that."""
    return UNHEALTHY in error


def update_reason(message: str) -> UpdateReason:
    """Return what a failure has done to the update with this status message."""
    if message.startswith(MESSAGE_ROLLED_BACK):
        return "rolled-back"
    if MESSAGE_MAY_HAVE_MIGRATED in message:
        return "may-have-migrated"
    return "other"


def traffic_verdict(message: str) -> str:
    """Return the verdict on its requests for which an update was rolled back, or "" if there is none."""
    return message.partition(f"{MESSAGE_ROLLED_BACK} because ")[2]


def starting_note(message: str) -> str:
    """Return what a starting task waits for according to its status message, or ""."""
    return message.partition(": ")[2]


def slow_start_note(wait: str) -> str:
    """Return the `starting_note` of a task that has missed a limit of its start, and is left running."""
    return _SLOW_START + wait


def is_slow_start(message: str) -> bool:
    """Return whether a task's status message has a `slow_start_note`."""
    return starting_note(message).startswith(_SLOW_START)


def duplicate_notice(address: str, outcome: str) -> str:
    """Return the status message of a node whose identity the machine at `address` has claimed too."""
    return f"{_DUPLICATE}{address} {outcome}"


def duplicate_address(message: str) -> str | None:
    """Return the address in a `duplicate_notice`, or None for any other status message of a node."""
    if not message.startswith(_DUPLICATE):
        return None
    return message.removeprefix(_DUPLICATE).partition(" ")[0]


class GuardKill(NamedTuple):
    """The parts of a `memory_kill_error`."""

    evidence: str
    remedy: str


def memory_kill_error(evidence: str, remedy: str) -> str:
    """Return why the memory guard has killed a task. `evidence` has no semicolon."""
    return f"{_GUARD_KILL}{evidence}; {remedy}"


def guard_kill(error: str) -> GuardKill | None:
    """Return what a task's error says about a kill by the memory guard, or None if it has another cause."""
    cause = _EXIT.sub("", error)
    if not cause.startswith(_GUARD_KILL):
        return None
    evidence, _, remedy = cause.removeprefix(_GUARD_KILL).partition("; ")
    return GuardKill(evidence, remedy)


def is_memory_kill(error: str) -> bool:
    """Return whether the kernel or the memory guard has killed the task with this error."""
    return bool(error) and _EXIT.sub("", error).startswith((OUT_OF_MEMORY, _GUARD_KILL))
