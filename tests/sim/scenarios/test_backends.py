"""A release is judged by its stack's routes, whenever its leader dies."""

import pytest

from swarmpy.sim.runs import run_seed
from tests.sim.selection import sweep

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", sweep(range(8), default=0, sharded=2))
def test_seed(seed):
    outcome = run_seed("backends", seed)
    assert outcome.violation is None, f"swarmpy sim --world backends --seed {seed}"
    assert outcome.faults
