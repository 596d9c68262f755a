"""A failed migration is undone, and no acknowledged write with it, through leader changes and power cuts."""

import pytest

from swarmpy.sim.runs import run_seed

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.full) for n in range(1, 8))])
def test_seed(seed):
    outcome = run_seed("checkpoints", seed)
    assert outcome.violation is None, f"swarmpy sim --world checkpoints --seed {seed}"
    assert outcome.faults
