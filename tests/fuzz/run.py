"""One round of a target: hypothesis with a seed, a clock on every example and a bound on its memory."""

from __future__ import annotations

import time
import tracemalloc
from typing import Any

from hypothesis import HealthCheck, Phase, seed, settings
from hypothesis import given as drawn

from tests.fuzz.targets import Target

SLOWEST = 2.0
"""CPU seconds for one input. Far above what any needs (milliseconds), far below a hang."""
MOST = 32 * 1024 * 1024
"""Bytes for one input, of some thousands at most: a small text may not become a large object."""


def play(target: Target, examples: int, number: int | None = None) -> None:
    """Run the target; the same examples each time, unless a seed is given. Raises what the check raises."""

    def once(value: Any) -> None:
        tracemalloc.reset_peak()
        held, started = tracemalloc.get_traced_memory()[0], time.thread_time()
        target.check(value)
        took = time.thread_time() - started
        assert took < SLOWEST, f"one input took {took:.1f} s of CPU time"
        used = tracemalloc.get_traced_memory()[1] - held
        assert used < MOST, f"one input took {used / 2**20:.0f} MiB"

    run = settings(
        max_examples=examples,
        derandomize=number is None,
        database=None,
        deadline=None,
        phases=(Phase.generate, Phase.shrink),
        suppress_health_check=list(HealthCheck),
        print_blob=False,
    )(drawn(target.strategy)(once))
    if number is not None:
        run = seed(number)(run)
    tracemalloc.start()
    try:
        run()
    finally:
        tracemalloc.stop()
