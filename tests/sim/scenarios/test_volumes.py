"""Databases keep every row under random operations, failures and restores."""

import pytest

from swarmpy.sim.runs import run_seed
from tests.sim.selection import sweep

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", sweep([11, 0, *range(23, 72)]))
def test_seed(seed):
    outcome = run_seed("volumes", seed)
    assert outcome.violation is None, f"swarmpy sim --world volumes --seed {seed}"
