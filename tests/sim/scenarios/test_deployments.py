"""Whatever a new version of a routed service does, a good one keeps serving."""

import pytest

from swarmpy.sim.runs import run_seed

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.full) for n in range(1, 20))])
def test_seed(seed):
    outcome = run_seed("deployments", seed)
    assert outcome.violation is None, f"swarmpy sim --world deployments --seed {seed}"
    assert outcome.acked > 5
