"""Cancels a task until it has ended, and with it the tasks of its groups."""

import asyncio
import logging
from collections.abc import Coroutine, Iterator
from typing import Any, Self
from weakref import WeakKeyDictionary, WeakSet

logger = logging.getLogger(__name__)

RECANCEL_INTERVAL = 15.0
"""Seconds that a cancelled task gets for its cleanup."""

_children: WeakKeyDictionary[asyncio.Task[Any], WeakSet[asyncio.Task[Any]]] = WeakKeyDictionary()


class TaskGroup(asyncio.TaskGroup):  # noqa: TID251  the one place that extends it
    """A task group whose tasks `cancel_and_wait` can find."""

    async def __aenter__(self) -> Self:
        owner = asyncio.current_task()
        assert owner is not None
        self._owner = owner
        return await super().__aenter__()

    def create_task[T](self, coro: Coroutine[Any, Any, T], **options: Any) -> asyncio.Task[T]:
        """Start a task in the group."""
        task = super().create_task(coro, **options)
        _children.setdefault(self._owner, WeakSet()).add(task)
        return task


async def cancel_and_wait(task: asyncio.Task[Any]) -> None:
    """Cancel a task, and again those in its groups that go on, as after an error in a `finally` block."""
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle

    def cancel_again() -> None:
        nonlocal timer
        timer = loop.call_later(RECANCEL_INTERVAL, cancel_again)
        for one in list(_running(task)):
            logger.warning("cancelled task is still running, cancelling it again: task=%s", one.get_name())
            one.cancel()

    task.cancel()
    timer = loop.call_later(RECANCEL_INTERVAL, cancel_again)
    try:
        await asyncio.gather(task, return_exceptions=True)
    finally:
        timer.cancel()


def _running(task: asyncio.Task[Any]) -> Iterator[asyncio.Task[Any]]:
    """Yield the task's descendants and the task, since any of them may be the one that goes on."""
    for child in _children.get(task, ()):
        yield from _running(child)
    if not task.done():
        yield task
