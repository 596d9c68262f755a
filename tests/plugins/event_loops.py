"""The event loop of async tests: uvloop, as in the daemon, or virtual time for tests that assert on durations."""

import asyncio
import selectors
import time
from collections.abc import Callable

import pytest
import uvloop


class _IdleTimeSelector(selectors.DefaultSelector):
    """Adds up the time spent waiting for I/O. A wait never counts for more than its timeout."""

    idle = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if ready := super().select(0):
            return ready
        started = time.monotonic()
        ready = super().select(timeout)
        waited = time.monotonic() - started
        self.idle += waited if timeout is None else min(waited, timeout)
        return ready


class VirtualTimeLoop(asyncio.SelectorEventLoop):
    """An event loop with real sockets whose clock advances only while it has nothing to do.

    Computing takes no time on this clock, and neither does being descheduled. If all peers of a test run on the
    loop, `loop.time()` measures the timers they waited for, however busy the machine is.
    """

    def __init__(self) -> None:
        self._idle_time = _IdleTimeSelector()
        self._epoch = time.monotonic()
        super().__init__(self._idle_time)

    def time(self) -> float:
        return self._epoch + self._idle_time.idle


def virtual_now() -> float:
    """Return the virtual time of a test marked `virtual_time`."""
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualTimeLoop), "mark the test with @pytest.mark.virtual_time"
    return loop.time()


def pytest_asyncio_loop_factories(item: pytest.Item) -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    """A module can choose another loop by defining EVENT_LOOP."""
    if item.get_closest_marker("virtual_time"):
        return {"loop": VirtualTimeLoop}
    return {"loop": getattr(getattr(item, "module", None), "EVENT_LOOP", uvloop.new_event_loop)}
