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

OLDEST_GENERATION = 2
"""The collector's generation of what survived all younger ones."""
GROWTH_FACTOR = 1.5
"""How much more memory than after the last look at everything is reason for another one..."""
FULL_GC_INTERVAL = 3600.0
"""...and how many seconds since: a manager that was demoted leaves a whole cluster behind."""
CHECK_INTERVAL = 10.0
"""Seconds between questions whether one is due."""


class GcTuner:
    """In force from `begin` on. What was set aside and became garbage since is found by a look at
    everything, which `watch` takes where there may be much of it."""

    def __init__(self) -> None:
        self._baseline_rss = 0

    def install(self) -> None:
        """From now on."""
        gc.callbacks.append(self._on_collection)
        self.collect_all()

    async def run(self) -> None:
        """Until cancelled."""
        time = asyncio.get_running_loop().time
        collected_at = time()
        while True:
            await asyncio.sleep(CHECK_INTERVAL)
            with suppress(OSError):  # without a free descriptor nobody knows how much it is
                if (
                    rss_bytes() > GROWTH_FACTOR * self._baseline_rss
                    or time() - collected_at > FULL_GC_INTERVAL
                ):
                    self.collect_all()
                    collected_at = time()

    def collect_all(self) -> None:
        """Free all garbage. Takes up to a second where 100,000 tasks are held."""
        gc.unfreeze()
        gc.collect()
        self._baseline_rss = rss_bytes()

    def _on_collection(self, phase: str, info: dict[str, Any]) -> None:
        if phase == "stop" and info["generation"] == OLDEST_GENERATION:
            gc.freeze()


def rss_bytes() -> int:
    """Bytes of memory that this process takes (proc(5), statm)."""
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
