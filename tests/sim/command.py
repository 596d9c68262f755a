"""Runs `swarmpy sim` in a child process, as users do, and checks its exit status."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

CLEAN, BROKEN = 0, 1
"""Exit statuses."""


def simulate(*options: str, expect: int = CLEAN, hash_seed: str | None = None) -> str:
    """The command's standard output. Fails with all its output if it exits with another status."""
    environment = os.environ | ({} if hash_seed is None else {"PYTHONHASHSEED": hash_seed})
    command = [sys.executable, "-m", "swarmpy.sim.main", *options]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == expect, (
        f"swarmpy sim {' '.join(options)} exited with {done.returncode}, not {expect}:\n{done.stdout}{done.stderr}"
    )
    return done.stdout


def span(seeds: range) -> str:
    """The value of --seeds."""
    return f"{seeds[0]}..{seeds[-1]}"


def batches(total: int, *, size: int, default: int) -> list:
    """Test parameters for the seeds from 0 to `total`. `make test` runs the first `default` of them."""
    ranges = [range(first, first + size) for first in range(0, total, size)]
    return [
        pytest.param(
            seeds, id=span(seeds), marks=pytest.mark.slow if seeds[0] < default else pytest.mark.full
        )
        for seeds in ranges
    ]


def assert_clean(state: str, seeds: range) -> None:
    """Every seed ran, and none broke an invariant."""
    output = simulate("--world", state, "--seeds", span(seeds))
    assert [seed for seed in seeds if f"seed {seed}: ok " not in output] == [], output
