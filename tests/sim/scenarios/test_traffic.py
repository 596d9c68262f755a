"""An update is judged by its requests, whenever its leader dies."""

import pytest

from swarmpy.sim.runs import run_seed
from tests.sim.selection import sweep

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", sweep(range(8)))
def test_seed(seed):
    outcome = run_seed("traffic", seed)
    assert outcome.violation is None, f"swarmpy sim --world traffic --seed {seed}"
    assert outcome.faults
