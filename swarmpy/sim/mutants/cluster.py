"""Planted bugs of managers and agents (see base.py, which has those of the log).

What belongs here: mistakes that only a whole cluster shows. What does not: their discovery.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from swarmpy.agent.local_state import LocalState
from swarmpy.agent.session import Session
from swarmpy.manager.control import ManagerControl
from swarmpy.model import messages as m
from swarmpy.model.commands import AnyCommand, Result, UpdateService
from swarmpy.model.errors import Unavailable
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Task
from swarmpy.plan import liveness
from swarmpy.plan.admission import service
from swarmpy.plan.orchestrator.slots import with_state
from swarmpy.plan.scheduler import filters
from swarmpy.sim.mutants import membership, network, updates
from swarmpy.sim.mutants.base import BUGS, Patch, bug
from swarmpy.state.snapshot import Snapshot

PATIENCE = 0.5
"""Virtual seconds that a manager without patience waits for a write."""
TURMOIL = ("partition", "isolate-leader", "kill-leader", "pause-leader", "slow-net")


@bug("world-unread", "a manager answers reads from its own memory", world="cluster", faults=TURMOIL)
def _world_unread() -> list[Patch]:
    async def stale(self: ManagerControl) -> Snapshot:
        return self._store.world

    return [(ManagerControl, "world", stale)]


@bug("places-anywhere", "tasks are placed on nodes that are drained or lost", world="cluster")
def _places_anywhere() -> list[Patch]:
    return [(filters, "is_ready", lambda node: True)]


@bug("overbooks", "placement forgets what the tasks of a node reserve", world="cluster")
def _overbooks() -> list[Patch]:
    hold = filters.NodeInfo.hold

    def forgetful(self: Any, task: Any, need: Any) -> None:
        room = self.cpus, self.memory
        hold(self, task, need)
        self.cpus, self.memory = room

    return [(filters.NodeInfo, "hold", forgetful)]


@bug("status-unacknowledged", "an agent forgets a status as soon as it is sent", world="cluster",
     faults=("resets", "reset-all", "kill-leader"))  # fmt: skip
def _status_unacknowledged() -> list[Patch]:
    async def careless(self: Any, channel: Any) -> None:
        items, self._pending = tuple(self._pending.items()), {}
        self._number += 1
        await channel.send(m.to_body(m.Statuses(number=self._number, items=items)))

    return [(Session, "_send_statuses", careless), (LocalState, "statuses", lambda self: [])]


def _impatient(answer: Callable[[ManagerControl], Result]) -> list[Patch]:
    submit = ManagerControl.submit

    async def impatient(self: ManagerControl, command: AnyCommand) -> Result:
        work = asyncio.ensure_future(submit(self, command))
        await asyncio.wait({work}, timeout=PATIENCE)
        return work.result() if work.done() else answer(self)

    return [(ManagerControl, "submit", impatient)]


@bug("hopes", "a write that takes long is answered as if it were done", world="cluster", faults=TURMOIL)
def _hopes() -> list[Patch]:
    return _impatient(lambda control: Result(index=control._store.world.version))


@bug("despairs", "a write that takes long is refused, and done all the same", world="cluster", faults=TURMOIL)
def _despairs() -> list[Patch]:
    def refuse(control: ManagerControl) -> Result:
        raise Unavailable("it takes too long")

    return _impatient(refuse)


@bug("overwrites", "an update is taken whatever version of the service it was made from", world="cluster")
def _overwrites() -> list[Patch]:
    update = service.update

    def careless(now: int, world: Snapshot, command: UpdateService) -> Any:
        known = world.services.get(command.service)
        return update(now, world, replace(command, version=known.version) if known else command)

    return [(service, "update", careless)]


@bug("speaks-for-nodes", "a leader says that tasks failed whose node left the cluster", world="cluster")
def _speaks_for_nodes() -> list[Patch]:
    def bold(task: Task, now: int, state: TaskState, message: str) -> Task:
        return with_state(task, now, TaskState.FAILED if state is TaskState.ORPHANED else state, message)

    return [(liveness, "with_state", bold)]


ALL_BUGS = BUGS
"""The bugs of both worlds."""
MORE_BUGS = (membership.__name__, network.__name__, updates.__name__)
"""The modules that register the rest."""
