"""The base of scenarios that run in rounds, each of one long operation whose leader dies."""

import asyncio
from collections.abc import Callable, Sequence

from swarmpy.sim.fakes.environment import Simulation
from swarmpy.sim.faults.base import REGISTRY
from swarmpy.sim.faults.nemesis import Nemesis
from swarmpy.sim.scenarios.operated import SETTLE_TIMEOUT, OperatedScenario

FAULTS = ("kill-leader", "blackout")


class LeaderFaultScenario(OperatedScenario):
    """Subclasses set their `NAME` and the number of `ROUNDS`."""

    NAME: str
    ROUNDS: int

    def __init__(
        self,
        seed: int,
        *,
        managers: int,
        workers: int,
        faults: Sequence[str] | None = None,
        sink: Callable[[str], None] | None = None,
    ) -> None:
        sim = Simulation(seed, sink=sink, max_time=(self.ROUNDS + 2) * 2 * SETTLE_TIMEOUT)
        super().__init__(sim, sim.make_rng(self.NAME), managers, workers)
        self._faults = FAULTS if faults is None else faults
        self._nemesis = Nemesis(sim, ())

    async def _strike(self) -> None:
        """Inject one fault, and undo it after a while."""
        name = self._rng.choice(self._faults) if self._faults else ""
        if name and (undo := REGISTRY[name].inject(self.sim, None, self._rng)):
            self._nemesis.injected[name] = self._nemesis.injected.get(name, 0) + 1
            await asyncio.sleep(self._rng.uniform(1.0, 15.0))
            undo()
