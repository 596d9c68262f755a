"""Crash injection: kill the agent before each call that changes the kernel.

Between two such calls an adapter only reads, so this covers every distinct crash point. For the overlay's
links, see overlay_crash.py.
"""

import itertools
import subprocess
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from pyroute2 import AsyncIPRoute

from swarmpy.adapters.linux.netlink import Netlink
from swarmpy.adapters.nftables import libnftables


class SimulatedCrash(Exception):
    """A simulated crash. No adapter handles it."""


def _is_write(_: AsyncIPRoute, command: str) -> bool:
    return command not in ("get", "dump")


@contextmanager
def _crash_after(at: int) -> Iterator[None]:
    """Allow the first `at` kernel changes, then raise Died on any further one."""
    left = iter(range(at))

    def mortal(whole: Callable[..., Any], changes: Callable[..., bool]) -> Callable[..., Any]:
        def call(*arguments: Any, **named: Any) -> Any:
            if changes(*arguments) and next(left, None) is None:
                raise SimulatedCrash
            return whole(*arguments, **named)

        return call

    with pytest.MonkeyPatch.context() as patch:
        for place, name, changes in (
            (Netlink, "_send_batch", lambda *_: True),
            *((AsyncIPRoute, name, _is_write) for name in ("link", "addr", "route", "rule")),
            (libnftables, "run", lambda commands: True),
            (Path, "write_text", lambda *_: True),
            (subprocess, "run", lambda command: "-S" not in command),  # -S only lists rules
        ):
            patch.setattr(place, name, mortal(getattr(place, name), changes))
        yield


async def crash_at_every_step(
    before: Callable[[], Awaitable[object]],
    call: Callable[[], Awaitable[object]],
    after: Callable[[], Awaitable[object]],
) -> int:
    """Crash the call before each of its kernel changes in turn. Return the number of changes."""
    for at in itertools.count():
        await before()
        died = False
        with _crash_after(at):
            try:
                await call()
            except SimulatedCrash:
                died = True
        await after()
        if not died:
            return at
    raise AssertionError
