"""The cluster scenario under faults: formation, safety, convergence and deterministic replay."""

import random

import pytest

from swarmpy.sim.fakes.environment import Simulation
from swarmpy.sim.faults.nemesis import REGISTRY
from swarmpy.sim.runs import run_seed
from swarmpy.sim.runtime.loop import Killed
from swarmpy.sim.workloads.features.registry import FEATURES, choose_features
from tests.sim.command import assert_clean, simulate
from tests.sim.selection import batches

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


@pytest.mark.parametrize("seeds", batches(1000, size=10, default=3, sharded=7))
def test_seeds_are_clean(seeds: range) -> None:
    assert_clean("cluster", seeds)


@pytest.mark.parametrize(
    "seed", [1566, 2077, 3095, 3288, 5169, 7069, 8969, 10402, 12181, 12338, 17003, 17065, 21895, 21957, 23015]
)
@pytest.mark.full
@pytest.mark.campaign
def test_regression_seeds_are_clean(seed: int) -> None:
    """Seeds that failed in campaigns. Their bugs also have dedicated tests, as seeds shift with the code."""
    outcome = run_seed("cluster", seed, features=())
    assert outcome.violation is None, f"{outcome.violation}"


@pytest.mark.full
@pytest.mark.parametrize("options", [("--seeds", "1..6"), ("--seeds", "7..9", "--faults", "restart")])
def test_replay_is_independent_of_hash_seed(options: tuple[str, ...]) -> None:
    assert simulate(*options, hash_seed="1") == simulate(*options, hash_seed="2")


def test_progress_without_faults() -> None:
    outcome = run_seed("cluster", 1, faults=[], features=())
    assert outcome.violation is None
    assert outcome.acked > 20


@pytest.mark.full
def test_every_feature_progresses_without_faults() -> None:
    outcome = run_seed("cluster", 0, faults=[], features=list(FEATURES))
    assert outcome.violation is None, f"{outcome.violation}"
    assert all(outcome.features[name] for name in FEATURES), outcome.features


def test_the_default_seeds_have_each_feature_alone_and_all_together() -> None:
    drawn = {tuple(choose_features(random.Random(f"{seed} features"))) for seed in range(100)}
    assert drawn >= {(), *((name,) for name in FEATURES), tuple(sorted(FEATURES))}


def test_lost_observation_is_retried() -> None:
    """Regression (seed 0): a heartbeating node stayed down because recording its return failed once."""
    assert run_seed("cluster", 0, faults=["bridge", "loss", "resets"], features=()).violation is None


@pytest.mark.full
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(151000647, id="a drain ends although no replacement becomes healthy"),
        pytest.param(151001454, id="a snapshot does not wait for a removed node"),
        pytest.param(151001628, id="no stop waits for a node that has never connected"),
        pytest.param(151001772, id="tables arrive late after five retransmissions"),
    ],
)
def test_rare_waits_end_in_time(seed: int) -> None:
    outcome = run_seed("cluster", seed)
    assert outcome.violation is None, f"{outcome.violation}"


def test_kill_during_request_is_not_a_crash() -> None:
    """Regression: a node killed while leaving was reported as having crashed."""
    stage = Simulation(1)
    stage.report_crash("w1", Killed())
    assert stage.violation is None
    stage.report_crash("w1", RuntimeError())
    assert stage.violation is not None
    stage.loop.dispose()


@pytest.mark.parametrize("name", sorted(REGISTRY))
@pytest.mark.full
@pytest.mark.campaign
def test_survives_each_fault_alone(name: str) -> None:
    outcome = run_seed("cluster", 11, faults=[name])
    assert outcome.violation is None, f"{outcome.violation}"
