"""The nemesis: selects the faults for a seed and schedules them."""

import asyncio
import random
from collections import Counter
from collections.abc import Sequence

from swarmpy.sim.fakes.environment import Simulation
from swarmpy.sim.faults import engine, membership, network
from swarmpy.sim.faults.base import REGISTRY, Fault, Undo
from swarmpy.sim.workloads.operator import Operator

__all__ = ["BASIC_GROUPS", "REGISTRY", "Nemesis", "choose_faults"]

BASIC_GROUPS = ("network", "process", "disk", "clock")
"""Fault groups that apply to the consensus scenario, which has no Engines."""
FAULT_MODULES = (engine.__name__, membership.__name__, network.__name__)
"""Modules imported to register their faults."""


def choose_faults(rng: random.Random, names: Sequence[str]) -> list[str]:
    """Return a random subset of `names`, which can be small or large."""
    count = min(len(names), rng.choice((1, 2, 3, 3, 5, 8, len(names))))
    return sorted(rng.sample(list(names), count))


class Nemesis:
    """Injects faults at random intervals and reverts each after a random duration."""

    def __init__(
        self,
        sim: Simulation,
        names: Sequence[str],
        *,
        interval: tuple[float, float] = (0.1, 1.5),
        fault_duration: tuple[float, float] = (0.1, 4.0),
        operator: Operator | None = None,
    ) -> None:
        self.sim = sim
        self.operator = operator
        self.faults = [REGISTRY[name] for name in names]
        self.interval = interval
        self.fault_duration = fault_duration
        self.injected = Counter[str]()
        self._undos: dict[int, Undo] = {}
        self._last_id = 0

    async def run(self, duration: float) -> None:
        """Inject faults for `duration` virtual seconds, then revert those still active."""
        sim = self.sim
        rng = self.sim.fault_rng
        end = sim.loop.now + duration
        while self.faults and sim.loop.now < end:
            await asyncio.sleep(rng.uniform(*self.interval))
            self._inject(rng.choice(self.faults), rng)
        await asyncio.sleep(max(0.0, end - sim.loop.now))
        for number in sorted(self._undos):
            self._undo(number)

    def _inject(self, fault: Fault, rng: random.Random) -> None:
        self.sim.trace.emit("nemesis", fault.name)
        undo = fault.inject(self.sim, self.operator, rng)
        if undo is None:
            return
        self.injected[fault.name] += 1
        self._last_id += 1
        self._undos[self._last_id] = undo
        self.sim.net.schedule(rng.uniform(*self.fault_duration), self._undo, self._last_id)

    def _undo(self, number: int) -> None:
        undo = self._undos.pop(number, None)
        if undo is not None:
            undo()
