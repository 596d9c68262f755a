"""Runs `swarmpy sim` in a child process, as users do, and checks its exit status."""

import os
import subprocess
import sys
from collections.abc import Iterable

import pytest

CLEAN, BROKEN = 0, 1
"""Exit statuses."""

CAMPAIGN = (pytest.mark.full, pytest.mark.campaign)
"""The markers of a case that only `make test-campaign` runs."""


def simulate(*options: str, expect: int = CLEAN, hash_seed: str | None = None) -> str:
    """Run the command and return its stdout. Fail with all its output unless it exits with `expect`."""
    environment = os.environ | ({} if hash_seed is None else {"PYTHONHASHSEED": hash_seed})
    command = [sys.executable, "-m", "swarmpy.sim.main", *options]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == expect, (
        f"swarmpy sim {' '.join(options)} exited with {done.returncode}, not {expect}:\n{done.stdout}{done.stderr}"
    )
    return done.stdout


def span(seeds: range) -> str:
    """Format `seeds` for --seeds."""
    return f"{seeds[0]}..{seeds[-1]}"


def sweep(seeds: Iterable[int], *, default: int = 1, sharded: int = 1) -> list:
    """Return test parameters for `seeds`.

    `make test` runs the first `default`, the shards the next `sharded`, and `make test-campaign` the rest.
    """
    return [pytest.param(seed, marks=_marks(index, default, sharded)) for index, seed in enumerate(seeds)]


def batches(total: int, *, size: int, default: int, sharded: int = 0) -> list:
    """Return test parameters for ranges of `size` seeds from 0 to `total`, divided as in `sweep`."""
    ranges = [range(first, first + size) for first in range(0, total, size)]
    return [pytest.param(seeds, id=span(seeds), marks=_marks(seeds[0], default, sharded)) for seeds in ranges]


def _marks(index: int, default: int, sharded: int) -> tuple[pytest.MarkDecorator, ...]:
    if index < default:
        return (pytest.mark.slow,)
    return (pytest.mark.full,) if index < default + sharded else CAMPAIGN


def assert_clean(scenario: str, seeds: range) -> None:
    """Assert that every seed runs without an invariant violation."""
    output = simulate("--world", scenario, "--seeds", span(seeds))
    assert [seed for seed in seeds if f"seed {seed}: ok " not in output] == [], output
