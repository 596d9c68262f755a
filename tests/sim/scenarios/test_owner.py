"""Each way back that the product prints gives the rows that it promised."""

import pytest

from swarmpy.sim.mutants.base import planted
from swarmpy.sim.mutants.cluster import ALL_BUGS
from swarmpy.sim.runs import first_violation
from tests.sim.command import BROKEN, assert_clean, simulate
from tests.sim.selection import batches

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seeds", batches(60, size=5, default=1))
def test_seeds(seeds):
    assert_clean("owner", seeds)


@pytest.mark.full
def test_replay_is_independent_of_hash_seed():
    options = ("--world", "owner", "--seed", "1", "--transcript")
    assert simulate(*options, hash_seed="1") == simulate(*options, hash_seed="2")


@pytest.mark.full
@pytest.mark.parametrize(
    ("name", "rule"),
    [("folder-not-stored", "whole"), ("volume-split", "one-folder"), ("versions-overlap", "one-version")],
)
def test_a_broken_rule_for_mounts_is_found(name, rule):
    with planted(name):
        outcome = first_violation("owner", [ALL_BUGS[name].first_seed], faults=())
    assert outcome.violation.rule == rule


@pytest.mark.parametrize(
    ("name", "command"),
    [
        ("last-failure-undone", "stack rollback --data"),
        pytest.param("older-snapshot-restored", "restore --overwrite --at", marks=pytest.mark.full),
    ],
)
def test_a_way_back_that_gives_other_rows_is_found_and_replays(name, command):
    bug = ALL_BUGS[name]
    with planted(name):
        outcome = first_violation("owner", range(bug.first_seed, bug.first_seed + bug.max_seeds), faults=())
    assert outcome.violation.rule == "exact-rows"
    assert command in outcome.violation.message
    options = ("--world", "owner", "--seed", str(outcome.seed), "--faults", "", "--bug", name)
    assert f"hash {outcome.hash} " in simulate(*options, expect=BROKEN, hash_seed="4242")
