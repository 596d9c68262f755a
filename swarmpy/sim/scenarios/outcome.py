"""The result of running one seed of a scenario."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from swarmpy.sim.fakes.environment import Simulation, Violation


@dataclass(slots=True)
class Outcome:
    """The result of a run. `violation` is None if it passed."""

    seed: int | str
    violation: Violation | None
    hash: str
    steps: int
    time: float
    lines: list[str]
    faults: dict[str, int] = field(default_factory=dict)
    acked: int = 0
    events: int = 0
    features: dict[str, int] = field(default_factory=dict)
    """Counts for the result line, such as the operations that succeeded, by feature of the workload."""

    @classmethod
    def of(cls, sim: Simulation, faults: Mapping[str, int], acked: int) -> Outcome:
        """Return the outcome of a simulation that has ended."""
        trace = sim.trace
        figures = sim.loop.steps, sim.loop.now, list(trace.lines), dict(faults), acked, trace.count
        return cls(sim.seed, sim.violation, trace.hash, *figures)
