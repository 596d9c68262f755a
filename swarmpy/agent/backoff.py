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

FIRST, LONGEST = 0.5, 60.0
"""Seconds: pauses between attempts double from the first to the longest."""


@dataclass(frozen=True, slots=True)
class _Setback:
    sentence: str
    pause: float
    due: float


class Setbacks:
    """Those of one part of the node, by what has them."""

    def __init__(self, logger: logging.Logger) -> None:
        self._logger = logger
        self._known: dict[str, _Setback] = {}

    def failed(self, key: str, sentence: str) -> float:
        """It failed just now; how many seconds to leave it alone."""
        now = asyncio.get_running_loop().time()
        # What nobody tried again since long is over, however it ended.
        self._known = {one: known for one, known in self._known.items() if now < known.due + 2 * LONGEST}
        before = self._known.get(key)
        if before is None or before.sentence != sentence:
            self._logger.warning("%s", sentence)
        pause = min(2 * before.pause, LONGEST) if before else FIRST
        self._known[key] = _Setback(sentence, pause, now + pause)
        return pause

    def rests(self, key: str) -> bool:
        """Whether it failed so lately that it is left alone."""
        return key in self._known and asyncio.get_running_loop().time() < self._known[key].due

    def over(self, key: str) -> None:
        """It went well."""
        self._known.pop(key, None)

    def forget(self) -> None:
        """All may be tried at once."""
        self._known.clear()

    async def save(self, what: str, disk: Disk, write: Callable[[Disk, T], None], kept: T) -> bool:
        """Write down what is to be kept, unless the disk refused that lately; whether it is there now."""
        if self.rests(what):
            return False
        try:
            await disk.work(lambda: write(disk, kept))
        except OSError as error:
            self.failed(what, f"{what} cannot be saved: {error}")
            return False
        self.over(what)
        return True
