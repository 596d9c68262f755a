"""One quick case of each kind of fault, checked from outside. `python -m tests.faults` runs them all."""

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster
from tests.faults.campaign import describe, leftover_problems, prepared, run_case
from tests.faults.cases import CASES
from tests.faults.disks import damage
from tests.faults.harness import Harness
from tests.faults.recorder import Recorder

WITH_DATA = ["daemon-leader"]
"""Only these cases have the database and the snapshots, which take longer than the fault."""
WITHOUT_DATA = [
    "daemon-slow",
    "stop-follower",
    "cut-dumb",
    "disk-full-follower",
    "damaged-journal",
    "upgrade-some",
]
SEED = 4


@pytest.fixture
def field(cluster: Cluster) -> Iterator[Harness]:
    sockets = [
        Path(cluster.socket(name, "SWARMPY_HOST").removeprefix("unix://")) for name in cluster.managers
    ]
    recorder = Recorder(sockets, SEED)
    recorder.begin()
    try:
        yield Harness(cluster, recorder, random.Random(SEED))
    finally:
        recorder.end()


@pytest.mark.parametrize(
    "names",
    [
        pytest.param(WITH_DATA, id="with-data", marks=[pytest.mark.postgres, pytest.mark.restic]),
        pytest.param(WITHOUT_DATA, id="without-data"),
    ],
)
@pytest.mark.destructive
@pytest.mark.lab
@pytest.mark.timeout(600)
@pytest.mark.full
def test_no_lost_writes_or_stale_reads(field: Harness, names: list[str], subtests: pytest.Subtests) -> None:
    with prepared(field, data=names == WITH_DATA) as features:
        for name in names:
            outcome = run_case(CASES[name], field, features)
            print(describe(outcome))
            with subtests.test(name):
                assert outcome.problems == []
                assert outcome.acked > 10
                assert outcome.reads > 10
                assert outcome.checked["tokens"] > 0
            assert not outcome.hopeless
    assert leftover_problems(field) == []


def test_damage_changes_only_first_half() -> None:
    whole, rng = bytes(range(256)) * 8, random.Random(SEED)
    for _ in range(200):
        spoilt = damage(whole, rng)
        assert len(spoilt) == len(whole)
        assert spoilt != whole
        assert spoilt[len(whole) // 2 + 1 :] == whole[len(whole) // 2 + 1 :]
