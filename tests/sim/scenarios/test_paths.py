"""Visitors are steered around broken overlay paths, and other faults are not mistaken for those."""

import pytest

from swarmpy.sim.runs import run_seed
from tests.sim.selection import sweep

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("managers", [1, pytest.param(3, marks=pytest.mark.full)])
@pytest.mark.parametrize("seed", sweep(range(1, 6), sharded=0))
def test_seed(seed, managers):
    """With one manager, seed 1 has the database on the leader, so that the cut also takes the leader away."""
    outcome = run_seed("paths", seed, managers=managers, workers=2)
    assert outcome.violation is None, (
        f"swarmpy sim --world paths --seed {seed} --managers {managers} --workers 2"
    )
