"""The nemesis: which faults a seed enables, and when they strike.

What belongs here: choosing and timing. What does not: the faults themselves (base.py, engine.py,
membership.py, network.py).
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence

from swarmpy.sim.fakes.environment import Simulation
from swarmpy.sim.faults import engine, membership, network
from swarmpy.sim.faults.base import REGISTRY, Fault, Undo
from swarmpy.sim.workloads.operator import Operator

__all__ = ["BASIC_GROUPS", "REGISTRY", "Nemesis", "choose_faults"]

BASIC_GROUPS = ("network", "process", "disk", "clock")
"""Groups that hurt a log; Engines are no part of it."""
FAULT_MODULES = (engine.__name__, membership.__name__, network.__name__)
"""The modules that register the rest."""


def choose_faults(rng: random.Random, names: Sequence[str]) -> list[str]:
    """The kinds that one seed enables: few or many of them."""
    count = min(len(names), rng.choice((1, 2, 3, 3, 5, 8, len(names))))
    return sorted(rng.sample(list(names), count))


class Nemesis:
    """Plays faults for a while, each undone after a time of its own."""

    def __init__(self, sim: Simulation, names: Sequence[str], *, interval: tuple[float, float] = (0.1, 1.5),
                 fault_duration: tuple[float, float] = (0.1, 4.0), operator: Operator | None = None) -> None:  # fmt: skip
        self.sim = sim
        self.operator = operator
        self.faults = [REGISTRY[name] for name in names]
        self.interval = interval
        self.fault_duration = fault_duration
        self.injected: dict[str, int] = {}
        self._undos: dict[int, Undo] = {}
        self._last_id = 0

    async def run(self, duration: float) -> None:
        """Do damage for so many virtual seconds, then undo all that is left."""
        sim, rng = self.sim, self.sim.fault_rng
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
        self.injected[fault.name] = self.injected.get(fault.name, 0) + 1
        self._last_id += 1
        self._undos[self._last_id] = undo
        self.sim.net.schedule(rng.uniform(*self.fault_duration), self._undo, self._last_id)

    def _undo(self, number: int) -> None:
        undo = self._undos.pop(number, None)
        if undo is not None:
            undo()
