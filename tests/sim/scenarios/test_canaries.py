"""A leader change loses no decision about a canary, and repeats none."""

import pytest

from swarmpy.sim.runs import run_seed
from tests.sim.selection import sweep

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", sweep(range(8)))
def test_seed(seed):
    outcome = run_seed("canaries", seed)
    assert outcome.violation is None, f"swarmpy sim --world canaries --seed {seed}"
    assert outcome.faults
