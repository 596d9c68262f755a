"""Automatic repairs cost a site no more visits than doing nothing."""

import pytest

from swarmpy.sim.mutants.cluster import ALL_BUGS
from swarmpy.sim.runs import run_seed
from swarmpy.sim.scenarios.repairs import VISITS
from tests.sim.command import assert_clean, simulate
from tests.sim.selection import batches, sample

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("bug", sample(["recovery-stopped", "all-stopped", "guesses-outvote"]))
def test_seed_that_exposes_a_planted_bug_passes_without_it(bug: str) -> None:
    seed = ALL_BUGS[bug].first_seed
    assert run_seed("repairs", seed).violation is None, f"swarmpy sim --world repairs --seed {seed}"


def test_deadlock_is_cured_only_with_repairs() -> None:
    """The comparison would prove nothing if both runs repaired, or neither."""
    counts = run_seed("repairs", 0).features
    assert counts["without repairs"] - counts["failed visits"] > VISITS / 4


@pytest.mark.full
@pytest.mark.campaign
def test_no_visit_fails_without_a_fault() -> None:
    output = simulate("--world", "repairs", "--seeds", "0..11", "--faults", "")
    assert output.count("failed visits 0,") == 12, output


@pytest.mark.timeout(900)
@pytest.mark.parametrize("seeds", batches(15, size=5, default=0))
def test_seeds(seeds: range) -> None:
    assert_clean("repairs", seeds)
