"""Each drill passes, and exposes the bugs that are planted for it."""

import pytest

from swarmpy.sim.mutants import cluster as _registers_all_bugs  # noqa: F401  imported for its side effect
from swarmpy.sim.mutants.base import planted
from swarmpy.sim.runs import run_seed
from swarmpy.sim.workloads import replica_drills as drills
from tests.features.replication.harness import outcome_of
from tests.sim.selection import sweep


def outcome(drill, seed=1):
    async def story(cluster):
        await drill(cluster.stage)
        cluster.sim.heal()
        await cluster.settle()
        await cluster.stage.expect_writes()

    return outcome_of(story, workers=0, seed=seed)


@pytest.mark.parametrize("drill", drills.DRILLS)
def test_drill(drill):
    assert outcome(drill).violation is None


@pytest.mark.parametrize(
    ("bug", "drill", "rules"),
    [
        ("resume-before-kill", drills.primary_is_cut_off, "one-node-confirms"),
        ("resume-unasked", drills.primary_is_cut_off, "current-copies-have-every-write one-node-confirms"),
        ("task-awaits-old-primary", drills.primary_is_cut_off, "recovers"),
        ("stale-promoted", drills.only_a_stale_copy_is_left, "no-confirmed-write-is-lost"),
        ("failed-disk-forgotten", drills.secondary_disk_fails_unrecorded, "no-confirmed-write-is-lost"),
        ("primary-always-newer", drills.primary_disk_fails_unrecorded, "no-confirmed-write-is-lost"),
        ("inconsistent-promoted", drills.primary_dies_during_a_resync, "no-confirmed-write-is-lost"),
        ("failover-awaits-handover", drills.whole_disk_hangs, "recovery-needs-no-failed-part"),
        ("task-awaits-fenced-task", drills.whole_disk_hangs, "recovery-needs-no-failed-part"),
        pytest.param("start-before-mount", drills.all_lose_power, "converges", marks=pytest.mark.full),
        pytest.param("never-reconnects", drills.primary_is_cut_off, "converges", marks=pytest.mark.full),
    ],
)
def test_planted_bug(bug, drill, rules):
    with planted(bug):
        # Some bugs show only if the fault falls in a certain part of the heartbeat's period.
        violation = next(filter(None, (outcome(drill, seed).violation for seed in (1, 2, 3))), None)
    assert violation is not None
    assert violation.rule in rules.split()


@pytest.mark.slow
@pytest.mark.parametrize("seed", sweep(range(2, 21)))
def test_random_operations_and_faults(seed):
    assert run_seed("replication", seed).violation is None, f"swarmpy sim --world replication --seed {seed}"
