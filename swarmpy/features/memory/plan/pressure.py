"""How close a node is to stalling for lack of memory. Sizes are in bytes, and times in seconds."""

from collections.abc import Sequence
from enum import IntEnum
from typing import NamedTuple

MIB = 1 << 20
RATE_PERIOD = 1.0
"""Rates are measured over at least this long."""
LOOKAHEAD = 0.5
"""The time that it may take to notice a shortage and to free a task's memory."""
THRASHING_FAULTS, THRASHING_BYTES = 50, 16 * MIB
"""Per second. It takes both: a program that starts has only faults, and a table scan only rereads."""
FASTEST_GROWTH = 1024 * MIB
"""Per second. Readings are frequent enough for a task that grows at this rate."""
MIN_INTERVAL, MAX_INTERVAL = 0.1, 5.0


class Reading(NamedTuple):
    """The whole node's memory at one time."""

    at: float
    total: int
    available: int
    """Includes the caches that can be dropped, and free swap."""
    major_faults: int = 0
    reread: int = 0
    """The bytes of page cache that were dropped and then needed again, since boot."""

    @property
    def floor(self) -> int:
        """The available memory below which even the running programs' code no longer stays cached."""
        return min(self.total // 24, 64 * MIB)

    @property
    def low_mark(self) -> int:
        """The available memory below which the node counts as short of it."""
        return min(self.total // 10, 512 * MIB)


class Danger(IntEnum):
    """How near a stall is."""

    NONE = 0
    IMMINENT = 1
    EXHAUSTED = 2


def with_reading(recent: Sequence[Reading], new: Reading) -> list[Reading]:
    """Return the readings that span the last `RATE_PERIOD`, oldest first."""
    older = [one for one in recent if new.at - one.at >= RATE_PERIOD]
    return [*older[-1:], *recent[len(older) :], new]


def danger(recent: Sequence[Reading]) -> Danger:
    """Judge the readings of `with_reading`. Above the floor, little available memory alone is no danger."""
    first = recent[0]
    last = recent[-1]
    seconds = max(last.at - first.at, RATE_PERIOD)
    is_thrashing = (
        last.major_faults - first.major_faults >= THRASHING_FAULTS * seconds
        and last.reread - first.reread >= THRASHING_BYTES * seconds
    )
    if last.available < last.floor or (is_thrashing and last.available < 2 * last.floor):
        return Danger.EXHAUSTED
    if last.available < 3 * last.floor and (is_thrashing or _expected(recent) < last.floor):
        return Danger.IMMINENT
    return Danger.NONE


def can_wait(recent: Sequence[Reading]) -> bool:
    """Return whether a node in danger has time left for memory that is about to be freed."""
    return _expected(recent) >= recent[-1].floor / 2


def _expected(recent: Sequence[Reading]) -> float:
    """Return the available memory after `LOOKAHEAD`, at the present rate."""
    rate = (recent[-1].available - recent[0].available) / max(recent[-1].at - recent[0].at, RATE_PERIOD)
    return recent[-1].available + rate * LOOKAHEAD


def interval(reading: Reading) -> float:
    """Return the time until the next reading."""
    return min(max((reading.available - 3 * reading.floor) / FASTEST_GROWTH, MIN_INTERVAL), MAX_INTERVAL)
