"""Databases keep every row under random operations, failures and restores."""

import pytest

from swarmpy.sim.runs import run_seed

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "seed", [0, 11, 23, *(pytest.param(n, marks=pytest.mark.full) for n in range(24, 72))]
)
def test_seed(seed):
    outcome = run_seed("volumes", seed)
    assert outcome.violation is None, f"swarmpy sim --world volumes --seed {seed}"
