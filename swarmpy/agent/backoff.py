"""Per-key exponential backoff, from 0.5 s to 60 s.

A repeated failure is logged only when its message changes.
"""

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass

from swarmpy.ports import Disk

INITIAL_DELAY, MAX_DELAY = 0.5, 60.0
"""Bounds in seconds of the delay, which doubles after each failure."""
SAVE_WAIT = 2.0
"""Seconds for which a loop waits for its disk."""


@dataclass(frozen=True, slots=True)
class _Failure:
    message: str
    delay: float
    retry_at: float


class Backoff:
    """Tracks the failures of one component, by key."""

    def __init__(self, logger: logging.Logger) -> None:
        self._logger = logger
        self._failures: dict[str, _Failure] = {}
        self._late_saves: dict[str, tuple[asyncio.Task[bool], object]] = {}
        """By label, the write whose result no caller has got yet, and its value."""

    def record_failure(self, key: str, message: str) -> float:
        """Record a failure for `key` and return the delay in seconds before the next attempt."""
        now = asyncio.get_running_loop().time()
        # Expire keys that have not been retried for a long time.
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
        """Return whether the delay after the last failure of `key` is still running."""
        return key in self._failures and asyncio.get_running_loop().time() < self._failures[key].retry_at

    def reset(self, key: str) -> None:
        """Clear the backoff for `key` after a successful attempt."""
        self._failures.pop(key, None)

    def reset_all(self) -> None:
        """Clear the backoff for all keys."""
        self._failures.clear()

    async def save[T](self, label: str, disk: Disk, write: Callable[[Disk, T], None], value: T) -> bool:
        """Persist `value` with `write` unless `label` is backing off. Return whether it was saved.

        A hung disk must not stop the caller's loop. After `SAVE_WAIT`, the write goes on in the background,
        and calls return False at once until it has ended.
        """
        if label in self._late_saves:
            task, written = self._late_saves[label]
            if not task.done():
                return False
            del self._late_saves[label]
            if task.result() and written == value:
                return True
        if self.is_backing_off(label):
            return False
        task = asyncio.create_task(self.save_and_wait(label, disk, write, value), name="save")
        self._late_saves[label] = (task, value)
        await asyncio.wait([task], timeout=SAVE_WAIT)
        if not task.done():
            return False
        self._late_saves.pop(label, None)
        return task.result()

    async def save_and_wait[T](
        self, label: str, disk: Disk, write: Callable[[Disk, T], None], value: T
    ) -> bool:
        """Persist `value` now, however long that takes. Return whether it was saved."""
        try:
            await disk.run_blocking(lambda: write(disk, value))
        except OSError as error:
            self.record_failure(label, f"cannot save {label}: {error}")
            return False
        self.reset(label)
        return True
