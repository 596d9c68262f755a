"""The volumes scenario: databases with default settings, under random operations, failures and restores."""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from msgspec.structs import replace

from swarmpy.features.snapshots.plan.schedule import settings_of
from swarmpy.model.commands import ConfigureSnapshots, RemoveNode, StartSnapshot
from swarmpy.model.ids import derive_id
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Snapshot
from swarmpy.ports import ControlPlane
from swarmpy.sim.checkers.volumes import VolumeChecker
from swarmpy.sim.fakes.disk import SimStorage
from swarmpy.sim.fakes.environment import Simulation
from swarmpy.sim.faults.nemesis import Nemesis
from swarmpy.sim.scenarios.operated import SETTLE_TIMEOUT, OperatedScenario
from swarmpy.sim.workloads.databases import APPLICATIONS, DatabaseOperator, services_of
from swarmpy.state.cluster_state import ClusterState

FAULTS = (
    "blackout",
    "container-dies",
    "engine-dies",
    "kill",
    "kill-leader",
    "partition",
    "pause",
    "power-cut",
)
FAULT_INTERVAL, FAULT_DURATION = (2.0, 20.0), (1.0, 15.0)
"""Ranges in virtual seconds. Most outages last long enough for a node to count as down."""
SNAPSHOT_INTERVAL = 15.0
"""Virtual seconds between snapshots, at most. The hourly ones would be too rare."""
ROUNDS = 3
RESTORE_RATE = 0.5
"""Fraction of rounds that end with the loss of all managers and a restore."""


class VolumeScenario(OperatedScenario):
    """Rounds of operations under faults. After each, every database must come back with all its rows."""

    def __init__(
        self,
        seed: int,
        *,
        managers: int,
        workers: int,
        duration: float,
        faults: Sequence[str] | None = None,
        sink: Callable[[str], None] | None = None,
    ) -> None:
        sim = Simulation(seed, sink=sink, max_time=duration + (ROUNDS + 1) * 2 * SETTLE_TIMEOUT)
        super().__init__(sim, sim.make_rng("databases"), managers, workers)
        self._duration = duration
        self.checker = VolumeChecker(sim)
        self._operator = DatabaseOperator(self._rng)
        for machine in sim.machines.values():
            machine.dockerd.on_start = partial(self.checker.on_container_start, machine)
        names = FAULTS if faults is None else faults
        self._nemesis = Nemesis(sim, names, interval=FAULT_INTERVAL, fault_duration=FAULT_DURATION)

    def _check(self) -> None:
        self.checker.write_rows(self._state)

    async def _operate(self, until: float) -> None:
        while self.sim.loop.now < until:
            await self._attempt(self._rng.choice(self._operator.operations), timeout=3.0)
            await asyncio.sleep(self._rng.choice((0.0, 0.2, 2.0, 6.0)))
            if self._rng.random() < 0.1:
                self._backup = self._state

    async def _take_snapshots(self, until: float) -> None:
        rng = self.sim.make_rng(f"snapshots {until}")
        while self.sim.loop.now + SNAPSHOT_INTERVAL < until:
            await asyncio.sleep(rng.uniform(0, SNAPSHOT_INTERVAL))
            await self._attempt(_take_snapshot, timeout=3.0, rng=rng)

    async def _lose_managers(self) -> None:
        """Wipe the managers' state. Their Engines keep their volumes, and perhaps their containers."""
        self.sim.trace.emit("operator", "all managers wiped")
        self.checker.on_restore()
        managers = [machine for machine in self.sim.machines.values() if machine.role == "manager"]
        for machine in managers:
            machine.kill(power=self._rng.random() < 0.5)
            machine.auto_restart = False
            machine.storage = SimStorage(f"{self.sim.seed} disk {machine.name} {self.sim.loop.now}")
        for machine in managers:
            machine.start()
            await asyncio.sleep(self._rng.choice((3.0, 20.0)))

    async def _settle(self) -> None:
        """Undo the drains, deploy everything, and wait until it all runs."""
        await self._wait_for(self._missing_nodes)
        for operation in (remove_lost_nodes, partial(self._operator.set_availability, to="active")):
            await self._attempt(operation)
        for application in APPLICATIONS:
            await self._attempt(partial(self._operator.deploy, application=application))
        await self._wait_for(self._missing_tasks)

    def _missing_tasks(self) -> Iterator[str]:
        nodes: dict[str, set[str]] = {}
        for application, (_, replicas) in APPLICATIONS.items():
            tasks = (
                task
                for item in services_of(self._state, application)
                for task in self._state.tasks_of(item.id)
            )
            live = [task for task in tasks if task.desired <= TaskState.RUNNING]
            nodes[application] = {task.node_id for task in live}
            if [task.status.state for task in live] != [TaskState.RUNNING] * replicas:
                statuses = [(task.status.state.api_name, task.status.err) for task in live]
                yield f"{application} has the tasks {statuses}"
        if nodes["reader"] != nodes["db"]:
            yield "the readers are not on the node of their database"

    def _missing_image_volume(self) -> Iterator[str]:
        if not self._state.volumes:
            yield "the image's volume is not on record"

    async def main(self) -> None:
        """Form the cluster and run the rounds."""
        sim = self.sim
        sim.heal()
        await self._wait_for(self._missing_nodes)
        # The first backup contains only the image's anonymous volume, whose random name a restored cluster
        # could not find in any other way.
        await self._attempt(partial(self._operator.deploy, application="postgis"))
        await self._wait_for(self._missing_image_volume)
        self._backup = self._state
        await self._settle()
        for _ in range(ROUNDS):
            length = self._duration / ROUNDS
            end = sim.loop.now + length
            await asyncio.gather(self._operate(end), self._take_snapshots(end), self._nemesis.run(length))
            sim.heal()
            if self._rng.random() < RESTORE_RATE:
                await self._lose_managers()
            await self._settle()


async def _take_snapshot(control: ControlPlane, state: ClusterState) -> None:
    if (settings := settings_of(state)) and settings.suspended:
        await control.submit(ConfigureSnapshots(settings=replace(settings, suspended=False)))
    await control.submit(StartSnapshot(snapshot=Snapshot(id=derive_id("snapshot", state.version))))


async def remove_lost_nodes(control: ControlPlane, state: ClusterState) -> None:
    """Remove the nodes that are down."""
    for node in state.nodes:
        if node.status.state is NodeState.DOWN:
            await control.submit(RemoveNode(node=node.id))
