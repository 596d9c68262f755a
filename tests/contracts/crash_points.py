"""An agent killed while it programs the kernel, at every place where that can make a difference.

What belongs here: ending a call before any one of those that change the kernel. Between two of them an
adapter only reads and thinks, so just before the one is just after the other. What does not: what must hold
afterwards. For links of the overlay see overlay_crash.py.
"""

from __future__ import annotations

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


class Died(Exception):
    """Nothing in the adapters expects it."""


def _is_write(_: AsyncIPRoute, command: str) -> bool:
    return command not in ("get", "dump")


@contextmanager
def _dying(at: int) -> Iterator[None]:
    """Only the first `at` changes of the kernel are made; whoever is about to make another one dies."""
    left = iter(range(at))

    def mortal(whole: Callable[..., Any], changes: Callable[..., bool]) -> Callable[..., Any]:
        def call(*arguments: Any, **named: Any) -> Any:
            if changes(*arguments) and next(left, None) is None:
                raise Died
            return whole(*arguments, **named)

        return call

    with pytest.MonkeyPatch.context() as patch:
        for place, name, changes in (
            (Netlink, "_send_batch", lambda *_: True),
            *((AsyncIPRoute, name, _is_write) for name in ("link", "addr", "route", "rule")),
            (libnftables, "run", lambda commands: True),
            (Path, "write_text", lambda *_: True),
            (subprocess, "run", lambda command: "-S" not in command),  # by which iptables shows rules
        ):
            patch.setattr(place, name, mortal(getattr(place, name), changes))
        yield


async def die_everywhere(
    before: Callable[[], Awaitable[object]],
    call: Callable[[], Awaitable[object]],
    after: Callable[[], Awaitable[object]],
) -> int:
    """The call dies before its first change of the kernel, its second, and so on until it comes to its end;
    how many changes that takes."""
    for at in itertools.count():
        await before()
        died = False
        with _dying(at):
            try:
                await call()
            except Died:
                died = True
        await after()
        if not died:
            return at
    raise AssertionError
