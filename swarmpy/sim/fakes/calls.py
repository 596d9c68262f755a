"""Calls into a simulated daemon or kernel, which take time and can hang."""

import asyncio
import random
from collections.abc import Callable
from typing import Any

from swarmpy.sim.runtime.loop import SIMULATOR_CONTEXT, SimLoop


class Hangable:
    """Keeps the calls that arrive while it hangs."""

    def __init__(self) -> None:
        self.hanging = False
        self._blocked_calls: list[Callable[[], None]] = []

    def hang(self) -> None:
        """Accept calls but stop processing them."""
        self.hanging = True

    def unhang(self) -> None:
        """Resume processing, starting with the blocked calls."""
        self.hanging = False
        blocked_calls = self._blocked_calls
        self._blocked_calls = []
        for call in blocked_calls:
            call()


class KernelSubsystem(Hangable):
    """Runs calls outside any simulated process. `latency` is the range of a round trip, in seconds."""

    def __init__(
        self, loop: SimLoop, seed: str, latency: tuple[float, float], error_type: type[Exception]
    ) -> None:
        super().__init__()
        self.loop = loop
        self.rng = random.Random(seed)  # noqa: S311  must be deterministic
        self.latency = latency
        self._error_type = error_type

    async def request[T](self, action: Callable[[], T]) -> T:
        """Run `action`, even if the caller dies in the meantime. Passes on its `error_type` exceptions."""
        future: asyncio.Future[T] = self.loop.create_future()
        self._schedule(self._execute, action, future)
        return await future

    def _schedule(self, action: Callable[..., None], *args: Any) -> None:
        delay = self.rng.uniform(*self.latency) / 2
        self.loop.call_at(self.loop.now + delay, action, *args, context=SIMULATOR_CONTEXT)

    def _execute[T](self, action: Callable[[], T], future: asyncio.Future[T]) -> None:
        if self.hanging:
            self._blocked_calls.append(lambda: self._execute(action, future))
            return
        try:
            result = action()
        except self._error_type as error:
            self._schedule(resolve, future, None, error)
        else:
            self._schedule(resolve, future, result, None)


def resolve(future: asyncio.Future[Any], result: Any, error: Exception | None) -> None:
    """Deliver a call's outcome, unless its caller was cancelled."""
    if future.done():
        return
    if error is None:
        future.set_result(result)
    else:
        future.set_exception(error)
        future.exception()  # mark as retrieved in case the caller is gone
