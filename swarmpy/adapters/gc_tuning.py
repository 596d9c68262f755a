"""Short pauses of the garbage collector in a process that holds a large cluster.

The world, the sessions and the log are millions of objects that stay, and the collector walks through all of
them each time a quarter as many have come: with 100,000 tasks the leader stood still for a second, again and
again. What survived a full collection is set aside here, and the next one looks only at what came since.
What does not belong here: freeing anything.
"""

from __future__ import annotations

import asyncio
import gc
import os
from contextlib import suppress
from pathlib import Path
from typing import Any

OLDEST = 2
"""The collector's generation of what survived all younger ones."""
GROWN = 1.5
"""How much more memory than after the last look at everything is reason for another one..."""
LONG = 3600.0
"""...and how many seconds since: a manager that was demoted leaves a whole cluster behind."""
LOOK = 10.0
"""Seconds between questions whether one is due."""


class Heap:
    """In force from `begin` on. What was set aside and became garbage since is found by a look at
    everything, which `watch` takes where there may be much of it."""

    def __init__(self) -> None:
        self._memory = 0

    def begin(self) -> None:
        """From now on."""
        gc.callbacks.append(self._collected)
        self.look()

    async def watch(self) -> None:
        """Until cancelled."""
        time = asyncio.get_running_loop().time
        looked = time()
        while True:
            await asyncio.sleep(LOOK)
            with suppress(OSError):  # without a free descriptor nobody knows how much it is
                if memory() > GROWN * self._memory or time() - looked > LONG:
                    self.look()
                    looked = time()

    def look(self) -> None:
        """Free all garbage. Takes up to a second where 100,000 tasks are held."""
        gc.unfreeze()
        gc.collect()
        self._memory = memory()

    def _collected(self, phase: str, info: dict[str, Any]) -> None:
        if phase == "stop" and info["generation"] == OLDEST:
            gc.freeze()


def memory() -> int:
    """Bytes of memory that this process takes (proc(5), statm)."""
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
