"""Garbage collector tuning that keeps pauses short in a large cluster.

The cluster state, sessions and Raft log are millions of long-lived objects. The collector traverses all of
them whenever their number grows by a quarter, which pauses the leader for a second at 100,000 tasks.
Survivors of each full collection are therefore frozen (`gc.freeze`), so the next one examines only newer
objects.
"""

from __future__ import annotations

import asyncio
import gc
import os
from contextlib import suppress
from pathlib import Path
from typing import Any

OLDEST_GENERATION = 2
"""The generation whose collection is a full collection."""
GROWTH_FACTOR = 1.5
"""Run `collect_all` when the RSS has grown by this factor since its last run."""
FULL_GC_INTERVAL = 3600.0
"""Seconds after which `collect_all` runs regardless: a demoted manager's whole cluster state is garbage."""
CHECK_INTERVAL = 10.0
"""Seconds between checks whether `collect_all` is due."""


class GcTuner:
    """Freezes the survivors of full collections. `run` occasionally collects frozen objects too."""

    def __init__(self) -> None:
        self._baseline_rss = 0

    def install(self) -> None:
        """Register the collector callback and run a first full collection."""
        gc.callbacks.append(self._on_collection)
        self.collect_all()

    async def run(self) -> None:
        """Call `collect_all` whenever it is due, until cancelled."""
        time = asyncio.get_running_loop().time
        collected_at = time()
        while True:
            await asyncio.sleep(CHECK_INTERVAL)
            with suppress(OSError):  # reading the RSS needs a free file descriptor
                if (
                    rss_bytes() > GROWTH_FACTOR * self._baseline_rss
                    or time() - collected_at > FULL_GC_INTERVAL
                ):
                    self.collect_all()
                    collected_at = time()

    def collect_all(self) -> None:
        """Unfreeze all objects and collect. Takes up to a second with 100,000 tasks."""
        gc.unfreeze()
        gc.collect()
        self._baseline_rss = rss_bytes()

    def _on_collection(self, phase: str, info: dict[str, Any]) -> None:
        if phase == "stop" and info["generation"] == OLDEST_GENERATION:
            gc.freeze()


def rss_bytes() -> int:
    """Return this process's resident set size in bytes (proc(5), statm)."""
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
