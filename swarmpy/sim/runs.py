"""Runs seeds with logging suppressed, and treats any logged traceback as a violation."""

import logging
from collections.abc import Callable, Iterable, Sequence
from contextlib import contextmanager
from typing import Any
lazy from collections.abc import Generator

from swarmpy.sim.fakes.environment import Violation
from swarmpy.sim.scenarios.consensus import ConsensusScenario
lazy from swarmpy.sim.scenarios.backends import BackendScenario
lazy from swarmpy.sim.scenarios.canaries import CanaryScenario
lazy from swarmpy.sim.scenarios.checkpoints import CheckpointScenario
lazy from swarmpy.sim.scenarios.cluster import ClusterScenario
lazy from swarmpy.sim.scenarios.deployments import DeploymentScenario
lazy from swarmpy.sim.scenarios.dns import DnsScenario
lazy from swarmpy.sim.scenarios.git import GitScenario
lazy from swarmpy.sim.scenarios.outcome import Outcome
lazy from swarmpy.sim.scenarios.owner import run_owner
lazy from swarmpy.sim.scenarios.paths import PathScenario
lazy from swarmpy.sim.scenarios.releases import ReleaseScenario
lazy from swarmpy.sim.scenarios.repairs import run_repairs
lazy from swarmpy.sim.scenarios.replication import ReplicationScenario
lazy from swarmpy.sim.scenarios.slow_nodes import SlowNodeScenario
lazy from swarmpy.sim.scenarios.traffic import TrafficScenario
lazy from swarmpy.sim.scenarios.volumes import VolumeScenario

SCENARIOS = (
    "cluster",
    "consensus",
    "volumes",
    "replication",
    "releases",
    "canaries",
    "deployments",
    "traffic",
    "backends",
    "git",
    "checkpoints",
    "dns",
    "slow-nodes",
    "paths",
    "repairs",
    "owner",
)


class TracebackRecorder(logging.Handler):
    """Records the first logged traceback.

    It indicates an unexpected error. The program continues afterwards, so no other check may notice.
    """

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.first = ""

    def emit(self, record: logging.LogRecord) -> None:
        """Keep `record` if it is the first with a traceback."""
        if record.exc_info and not self.first:
            self.first = f"{record.getMessage()}\n{logging.Formatter().formatException(record.exc_info)}"


@contextmanager
def quiet_logs() -> Generator[TracebackRecorder]:
    """Suppress logs below ERROR, of which a simulation emits thousands a second, and record tracebacks."""
    before, recorder = logging.root.manager.disable, TracebackRecorder()
    logging.disable(logging.WARNING)
    logging.root.addHandler(recorder)
    try:
        yield recorder
    finally:
        logging.root.removeHandler(recorder)
        logging.disable(before)


def run_seed(
    scenario: str, seed: int, *, managers: int | None = None, workers: int | None = None,
    duration: float | None = None, faults: Sequence[str] | None = None,
    features: Sequence[str] | None = None, sink: Callable[[str], None] | None = None,
) -> Outcome:  # fmt: skip
    """Run one seed of `scenario`. Only the cluster scenario has `features`."""
    members = managers or (3, 3, 5, 3, 1, 5, 3)[seed % 7]
    with quiet_logs() as tracebacks:
        if scenario == "cluster":
            worker_count = (2, 1, 0, 3, 2)[seed % 5] if workers is None else workers
            outcome = ClusterScenario(seed, managers=min(members, managers or 3), workers=worker_count,
                              duration=duration or 9.0, faults=faults, features=features,
                              sink=sink).run()  # fmt: skip
        elif scenario == "volumes":
            outcome = VolumeScenario(
                seed, managers=managers or (1, 3)[seed % 2], workers=2 if workers is None else workers,
                duration=duration or 120.0, faults=faults, sink=sink,
            ).run()  # fmt: skip
        elif scenario == "replication":
            outcome = ReplicationScenario(
                seed,
                managers=managers or (3, 3, 1)[seed % 3],
                workers=(0, 1, 3)[seed % 3] if workers is None else workers,
                duration=duration or 120.0,
                faults=faults,
                sink=sink,
            ).run()
        elif scenario == "repairs":
            managers = managers or (1, 3)[seed % 2]
            if workers is None:
                workers = max(0, (3, 3, 3, 3, 4, 4)[seed % 6] - managers)
            outcome = run_repairs(seed, managers=managers, workers=workers, faults=faults, sink=sink)
        elif scenario == "owner":
            outcome = run_owner(seed, managers=managers, workers=workers, faults=faults, sink=sink)
        elif scenario != "consensus":
            outcome = _deployment_scenario(scenario)(
                seed,
                managers=managers or 3,
                workers=1 if workers is None else workers,
                faults=faults,
                sink=sink,
            ).run()
        else:
            outcome = ConsensusScenario(
                seed, members=members, duration=duration or 10.0, faults=faults, sink=sink
            ).run()
    if tracebacks.first and outcome.violation is None:
        outcome.violation = Violation("no-traceback", tracebacks.first)
    return outcome


def first_violation(
    scenario: str, seeds: Iterable[int], *, faults: Sequence[str] | None = None
) -> Outcome | None:
    """Return the outcome of the first seed that violates an invariant without any feature, or None."""
    for seed in seeds:
        outcome = run_seed(scenario, seed, faults=faults, features=())
        if outcome.violation is not None:
            return outcome
    return None


def _deployment_scenario(name: str) -> Callable[..., Any]:
    kinds = (
        ReleaseScenario,
        CanaryScenario,
        DeploymentScenario,
        TrafficScenario,
        BackendScenario,
        GitScenario,
        CheckpointScenario,
        DnsScenario,
        SlowNodeScenario,
        PathScenario,
    )
    return next(kind for kind in kinds if name == kind.NAME)
