"""Garbage collector tuning that keeps pauses short in a large cluster.

The cluster state, sessions and Raft log are millions of long-lived objects. The collector traverses all of
them whenever their number grows by a quarter, which pauses the leader for a second at 100,000 tasks.
Survivors of each full collection are therefore frozen (`gc.freeze`), so the next one examines only newer
objects.

malloc keeps what was freed in the middle of its heaps, so that is handed back to the kernel too.
"""

import asyncio
import ctypes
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
TRIM_GROWTH = 1 << 20
"""Bytes by which the RSS must have grown for another `trim`."""


class GcTuner:
    """Freezes the survivors of full collections. `run` occasionally collects frozen objects too."""

    def __init__(self) -> None:
        self._baseline_rss = self._trimmed_rss = 0

    def install(self) -> None:
        """Register the collector callback and run a first full collection."""
        gc.callbacks.append(self._on_collection)
        self.collect_all()

    async def run(self) -> None:
        """Call `collect_all` and `trim` whenever they are due, until cancelled."""
        time = asyncio.get_running_loop().time
        collected_at = time()
        while True:
            await asyncio.sleep(CHECK_INTERVAL)
            with suppress(OSError):  # reading the RSS needs a free file descriptor
                rss = rss_bytes()
                if rss > GROWTH_FACTOR * self._baseline_rss or time() - collected_at > FULL_GC_INTERVAL:
                    self.collect_all()
                    collected_at = time()
                    self._trimmed_rss = 0
                if rss > self._trimmed_rss + TRIM_GROWTH:
                    await asyncio.to_thread(trim)
                    self._trimmed_rss = rss_bytes()

    def collect_all(self) -> None:
        """Unfreeze all objects and collect. Takes up to a second with 100,000 tasks."""
        gc.unfreeze()
        gc.collect()
        self._baseline_rss = rss_bytes()

    def _on_collection(self, phase: str, info: dict[str, Any]) -> None:
        if phase == "stop" and info["generation"] == OLDEST_GENERATION:
            gc.freeze()


def trim() -> None:
    """Return malloc's free pages to the kernel. This blocks."""
    with suppress(AttributeError):  # only glibc has the function
        ctypes.CDLL(None).malloc_trim(0)


def rss_bytes() -> int:
    """Return this process's resident set size in bytes (proc(5), statm)."""
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
