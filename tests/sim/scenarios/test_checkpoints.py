"""A failed migration is undone, and no acknowledged write with it, through leader changes and power cuts."""

import pytest

from swarmpy.sim.runs import run_seed
from tests.sim.selection import sweep

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", sweep(range(8)))
def test_seed(seed):
    outcome = run_seed("checkpoints", seed)
    assert outcome.violation is None, f"swarmpy sim --world checkpoints --seed {seed}"
    assert outcome.faults
