"""The newest commit is deployed exactly once, although the leader dies."""

import pytest

from swarmpy.sim.runs import run_seed
from tests.sim.selection import sweep

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", sweep(range(8)))
def test_seed(seed):
    outcome = run_seed("git", seed)
    assert outcome.violation is None, f"swarmpy sim --world git --seed {seed}"
    assert outcome.faults
