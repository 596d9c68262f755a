"""Runs one round of a fuzz target, with CPU time and memory limits on each example."""

import time
import tracemalloc
from typing import Any

from hypothesis import HealthCheck, Phase, given, seed, settings

from tests.fuzz.targets import Target

MAX_CPU_SECONDS = 2.0
"""CPU seconds allowed per input. Normal inputs take milliseconds."""
MAX_MEMORY_BYTES = 32 * 1024 * 1024
"""Bytes of memory allowed per input. Inputs are a few kilobytes at most and must not expand into large
objects.
"""


def run_target(target: Target, examples: int, number: int | None = None) -> None:
    """Run a target, with fixed examples unless the seed `number` is given. Raises whatever the check
    raises.
    """

    def once(value: Any) -> None:
        tracemalloc.start()  # only now, because it slows Hypothesis down severalfold
        try:
            started = time.thread_time()
            target.check(value)
            took = time.thread_time() - started
            used = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
        assert took < MAX_CPU_SECONDS, f"one input took {took:.1f} s of CPU time"
        assert used < MAX_MEMORY_BYTES, f"one input took {used / 2**20:.0f} MiB"

    run = settings(
        max_examples=examples,
        derandomize=number is None,
        database=None,
        deadline=None,
        phases=(Phase.generate, Phase.shrink),
        suppress_health_check=list(HealthCheck),
        print_blob=False,
    )(given(target.strategy)(once))
    if number is not None:
        run = seed(number)(run)
    run()
