"""Runs `swarmpy sim` in a child process, as users do, and checks its exit status."""

import os
import subprocess
import sys

import pytest

CLEAN, BROKEN = 0, 1
"""Exit statuses."""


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


def batches(total: int, *, size: int, default: int) -> list:
    """Return test parameters for seeds 0 to `total`. `make test` runs the first `default` seeds."""
    ranges = [range(first, first + size) for first in range(0, total, size)]
    return [
        pytest.param(
            seeds, id=span(seeds), marks=pytest.mark.slow if seeds[0] < default else pytest.mark.full
        )
        for seeds in ranges
    ]


def assert_clean(scenario: str, seeds: range) -> None:
    """Assert that every seed runs without an invariant violation."""
    output = simulate("--world", scenario, "--seeds", span(seeds))
    assert [seed for seed in seeds if f"seed {seed}: ok " not in output] == [], output
