"""The consensus scenario under faults: durability, agreement and deterministic replay."""

import pytest

from swarmpy.sim.faults.nemesis import REGISTRY
from swarmpy.sim.main import main
from swarmpy.sim.mutants.cluster import ALL_BUGS
from swarmpy.sim.runs import run_seed
from tests.sim.command import assert_clean, simulate
from tests.sim.selection import batches

pytestmark = pytest.mark.timeout(900)


@pytest.mark.slow
@pytest.mark.parametrize("seeds", batches(100, size=10, default=5, sharded=5))
def test_seeds_are_clean(seeds: range) -> None:
    assert_clean("consensus", seeds)


@pytest.mark.slow
def test_replay_is_independent_of_hash_seed() -> None:
    options = ("--world", "consensus", "--seeds", "1..2")
    assert simulate(*options, hash_seed="1") == simulate(*options, hash_seed="2")


def test_seeds_differ_and_repeat() -> None:
    hashes = [run_seed("consensus", seed, duration=3).hash for seed in (1, 2, 1)]
    assert hashes[0] == hashes[2] != hashes[1]


def test_progress_without_faults() -> None:
    outcome = run_seed("consensus", 3, faults=[])
    assert outcome.violation is None
    assert outcome.acked > 200


def test_violation_report_includes_replay_command(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--world", "consensus", "--seed", "0", "--bug", "acks-early"]) == 1
    printed = capsys.readouterr().out
    assert "BROKEN" in printed
    assert "replay: swarmpy sim --world consensus --seed 0 --bug acks-early --transcript" in printed


def test_invalid_arguments_are_reported(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--faults", "gremlins"]) == 125
    assert main(["--bug", "none-such"]) == 125
    assert main(["--seeds", "7"]) == 125
    assert "0..99" in capsys.readouterr().err
    for words in (["--managers", "0"], ["--managers", "-1"], ["--workers", "-1"], ["--seeds", "5..1"],
                  ["--duration", "-1"], ["--duration", "nan"], ["--duration", "inf"]):  # fmt: skip
        assert main(words) == 125
        said = capsys.readouterr().err
        assert words[0] in said
        assert words[1] in said


def test_the_list_describes_each_fault_and_planted_bug(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--list"]) == 0
    described = {words[0] for line in capsys.readouterr().out.splitlines() if len(words := line.split()) > 2}
    assert described >= {"partition", "no-fsync", *REGISTRY, *ALL_BUGS}
