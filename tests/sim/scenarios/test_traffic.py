"""An update is judged by its requests, whenever its leader dies."""

import pytest

from swarmpy.sim.runs import run_seed

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.full) for n in range(1, 8))])
def test_seed(seed):
    outcome = run_seed("traffic", seed)
    assert outcome.violation is None, f"swarmpy sim --world traffic --seed {seed}"
    assert outcome.faults
