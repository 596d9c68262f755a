"""A leader change loses no decision about a canary, and repeats none."""

import pytest

from swarmpy.sim.runs import run_seed

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.full) for n in range(1, 8))])
def test_seed(seed):
    outcome = run_seed("canaries", seed)
    assert outcome.violation is None, f"swarmpy sim --world canaries --seed {seed}"
    assert outcome.faults
