"""Runs `swarmpy sim` in a child process, as users do, and checks its exit status."""

import os
import subprocess
import sys

from tests.sim.selection import span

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


def assert_clean(scenario: str, seeds: range) -> None:
    """Assert that every seed runs without an invariant violation."""
    output = simulate("--world", scenario, "--seeds", span(seeds))
    assert [seed for seed in seeds if f"seed {seed}: ok " not in output] == [], output
