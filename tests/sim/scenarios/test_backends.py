"""A release is judged by its stack's routes, whenever its leader dies."""

import pytest

from swarmpy.sim.runs import run_seed

pytestmark = [pytest.mark.slow, pytest.mark.full]


@pytest.mark.parametrize("seed", range(8))
def test_seed(seed):
    outcome = run_seed("backends", seed)
    assert outcome.violation is None, f"swarmpy sim --world backends --seed {seed}"
    assert outcome.faults
