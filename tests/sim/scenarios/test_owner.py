"""Each way back that the product prints gives the rows that it promised."""

from functools import partial

import pytest

from swarmpy.sim.mutants.base import planted
from swarmpy.sim.mutants.cluster import ALL_BUGS
from swarmpy.sim.runs import first_violation
from tests.sim.command import BROKEN, CLEAN, assert_clean, simulate
from tests.sim.selection import batches, sample

pytestmark = pytest.mark.slow

WAYS_BACK = [
    ("last-failure-undone", "stack rollback --data"),
    ("older-snapshot-restored", "restore --overwrite --at"),
]


@pytest.mark.parametrize("seeds", batches(60, size=5, default=1))
def test_seeds(seeds):
    assert_clean("owner", seeds)


@pytest.mark.parametrize(
    ("options", "status"),
    [
        pytest.param(
            ("--seed", "65", "--faults", "", "--bug", "last-failure-undone"), BROKEN, id="ends early"
        ),
        pytest.param(("--seed", "1"), CLEAN, id="whole", marks=pytest.mark.full),
    ],
)
def test_replay_is_independent_of_hash_seed(options, status):
    replay = partial(simulate, "--world", "owner", "--transcript", *options, expect=status)
    assert replay(hash_seed="1") == replay(hash_seed="2")


@pytest.mark.parametrize(("name", "command"), sample(WAYS_BACK, WAYS_BACK[0]))
def test_a_way_back_that_gives_other_rows_is_found(name, command):
    bug = ALL_BUGS[name]
    with planted(name):
        outcome = first_violation("owner", range(bug.first_seed, bug.first_seed + bug.max_seeds), faults=())
    assert outcome.violation.rule == "exact-rows"
    assert command in outcome.violation.message
