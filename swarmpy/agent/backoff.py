"""What fails, for days perhaps: it is told when its sentence changes, and tried again ever more seldom.

What belongs here: when the next attempt may be. What does not: who makes it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeVar

from swarmpy.ports import Disk

T = TypeVar("T")

INITIAL_DELAY, MAX_DELAY = 0.5, 60.0
"""Seconds: pauses between attempts double from the first to the longest."""


@dataclass(frozen=True, slots=True)
class _Failure:
    message: str
    delay: float
    retry_at: float


class Backoff:
    """Those of one part of the node, by what has them."""

    def __init__(self, logger: logging.Logger) -> None:
        self._logger = logger
        self._failures: dict[str, _Failure] = {}

    def record_failure(self, key: str, message: str) -> float:
        """It failed just now; how many seconds to leave it alone."""
        now = asyncio.get_running_loop().time()
        # What nobody tried again since long is over, however it ended.
        self._failures = {
            one: failure for one, failure in self._failures.items() if now < failure.retry_at + 2 * MAX_DELAY
        }
        previous = self._failures.get(key)
        if previous is None or previous.message != message:
            self._logger.warning("%s", message)
        delay = min(2 * previous.delay, MAX_DELAY) if previous else INITIAL_DELAY
        self._failures[key] = _Failure(message, delay, now + delay)
        return delay

    def is_backing_off(self, key: str) -> bool:
        """Whether it failed so lately that it is left alone."""
        return key in self._failures and asyncio.get_running_loop().time() < self._failures[key].retry_at

    def reset(self, key: str) -> None:
        """It went well."""
        self._failures.pop(key, None)

    def reset_all(self) -> None:
        """All may be tried at once."""
        self._failures.clear()

    async def save(self, label: str, disk: Disk, write: Callable[[Disk, T], None], value: T) -> bool:
        """Write down what is to be kept, unless the disk refused that lately; whether it is there now."""
        if self.is_backing_off(label):
            return False
        try:
            await disk.run_blocking(lambda: write(disk, value))
        except OSError as error:
            self.record_failure(label, f"{label} cannot be saved: {error}")
            return False
        self.reset(label)
        return True
