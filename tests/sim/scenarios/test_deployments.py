"""Whatever a new version of a routed service does, a good one keeps serving."""

import pytest

from swarmpy.sim.runs import run_seed
from tests.sim.selection import sweep

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", sweep(range(20)))
def test_seed(seed):
    outcome = run_seed("deployments", seed)
    assert outcome.violation is None, f"swarmpy sim --world deployments --seed {seed}"
    assert outcome.acked > 5
