"""A slow, stalled or briefly cut-off machine costs no other node its tasks, and no database a restart."""

import pytest

from swarmpy.sim.runs import run_seed
from tests.sim.selection import sweep

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("managers", [1, 3])
@pytest.mark.parametrize("seed", sweep(range(20)))
def test_seed(seed, managers):
    outcome = run_seed("slow-nodes", seed, managers=managers)
    assert outcome.violation is None, f"swarmpy sim --world slow-nodes --seed {seed} --managers {managers}"
