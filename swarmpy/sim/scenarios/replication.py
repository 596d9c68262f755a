"""The replication scenario: databases on replicated volumes, under operations, failures and restores."""

import asyncio
import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial

from swarmpy.manager.store import Store
from swarmpy.model.commands import CreateService, ReplicateVolume, UpdateService, UseReplica
from swarmpy.model.ids import random_id
from swarmpy.model.labels.replication import LABEL, MIN_SIZE
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.volumes import replica_notes
from swarmpy.plan.volumes.shared import node_of
from swarmpy.ports import ControlPlane
from swarmpy.sim.checkers.replication import ReplicaChecker, copies_on
from swarmpy.sim.fakes.disk import SimStorage
from swarmpy.sim.fakes.drbd import Drbd
from swarmpy.sim.fakes.environment import SimMachine, Simulation
from swarmpy.sim.fakes.replication import SimReplicas
from swarmpy.sim.fakes.volumes import mounted_volumes
from swarmpy.sim.faults.nemesis import Nemesis
from swarmpy.sim.scenarios.operated import SETTLE_TIMEOUT, OperatedScenario
from swarmpy.sim.scenarios.volumes import FAULT_DURATION, FAULT_INTERVAL, FAULTS, remove_lost_nodes
from swarmpy.sim.workloads.databases import DatabaseOperator, Operation
from swarmpy.sim.workloads.replica_drills import DRILLS, Stage
from swarmpy.state.cluster_state import ClusterState

ROUNDS = 2
VOLUMES = {"db": ("data", "wal"), "notes": ("notes",)}
"""By service. `db` asks for replication with its label, and an operator converts `notes` back and forth."""


class ReplicationScenario(OperatedScenario):
    """After each round, every database must run with all its rows, on two current copies.

    With several workers, the copies are on those, and each round ends with a restore of the managers.
    """

    def __init__(
        self,
        seed: int,
        *,
        managers: int = 3,
        workers: int = 0,
        duration: float = 120.0,
        faults: Sequence[str] | None = None,
        sink: Callable[[str], None] | None = None,
    ) -> None:
        sim = Simulation(seed, sink=sink, max_time=duration + (ROUNDS + 2) * 2 * SETTLE_TIMEOUT)
        super().__init__(sim, sim.make_rng("replication"), managers, workers)
        self._duration = duration
        self._drill = DRILLS[seed % len(DRILLS)]
        self.volumes: Mapping[str, tuple[str, ...]] = VOLUMES
        self._restores = workers > 1
        self._committed = ClusterState()
        self._stores: list[Store] = []
        self.checker = ReplicaChecker(sim, lambda: self._committed)
        self.stage = Stage(sim, self.checker, lambda: self._committed, "data")
        self.drbd = Drbd(lambda source, target: not sim.net.is_blocked(source, target))
        for machine in sim.machines.values():
            machine.dockerd.on_start = partial(self.checker.on_container_start, machine)
            machine.replicas = SimReplicas(
                self.drbd, machine.volumes, partial(_in_use, machine), partial(_kill, machine)
            )
        self._set_availability = DatabaseOperator(self._rng).set_availability
        names = FAULTS if faults is None else faults
        self._nemesis = Nemesis(sim, names, interval=FAULT_INTERVAL, fault_duration=FAULT_DURATION)

    def _check(self) -> None:
        """Follow every manager's state, so that the checker knows a decision before any node does."""
        for machine in self.sim.running:
            member = getattr(machine.program_state.get("node"), "_member", None)
            if (
                member is not None
                and member._manager is not None
                and member._manager.store not in self._stores
            ):
                self._stores.append(member._manager.store)
                member._manager.store.watch(self._note_state)
        self.checker.write_rows()
        self.checker.check_recovery()

    def _note_state(self, _old: ClusterState, new: ClusterState) -> None:
        if new.version > self._committed.version:
            self._committed = new

    def _new_id(self) -> str:
        return random_id(self._rng.randbytes)

    async def deploy(self, control: ControlPlane, state: ClusterState, name: str = "") -> None:
        """Create or update a service, perhaps with larger volumes."""
        name = name or self._rng.choice(sorted(self.volumes))
        sizes = ",".join(f"{volume}={self._rng.choice((64, 128))}M" for volume in self.volumes[name])
        mounts = [{"Source": volume, "Target": f"/{volume}"} for volume in self.volumes[name]]
        template = {
            "ContainerSpec": {"Image": f"{name}:{self._rng.randint(1, 2)}", "Mounts": mounts},
            "Placement": {"Constraints": ["node.role==worker"] if self._restores else []},
        }
        spec = json.dumps(
            {"Name": name, "Labels": {LABEL: sizes} if name == "db" else {}, "TaskTemplate": template}
        )
        if (service := state.service_named(name)) is None:
            await control.submit(CreateService(id=self._new_id(), spec=spec))
        else:
            await control.submit(UpdateService(service=service.id, version=service.version, spec=spec))

    async def convert(self, control: ControlPlane, state: ClusterState) -> None:
        """Replicate the volume `notes`, or make it a plain one again."""
        size = 0 if state.replicated_named("notes") else MIN_SIZE
        if node_id := node_of(state, "notes"):
            await control.submit(ReplicateVolume(id=self._new_id(), name="notes", size=size, node_id=node_id))

    async def switch(self, control: ControlPlane, state: ClusterState) -> None:
        """Ask for a switchover to a secondary that is current."""
        volume = state.replicated_named(self._rng.choice(("data", "notes")))
        if volume is not None and not volume.unconfirmed and volume.secondary and volume.secondary.current:
            await control.submit(
                UseReplica(name=volume.name, node_id=volume.secondary.node_id, secret=self._new_id())
            )

    def fail_disk(self, machine: SimMachine, name: str, seconds: float) -> None:
        """Fail the machine's copy for a while, if the other is current and a daemon is there to notice."""
        volume = self._committed.replicated_named(name)
        if volume is None or sum(copy.current for copy in volume.copies) < 2 or machine.replicas is None:
            return
        for key, copy in copies_on(machine).items():
            is_healthy = copy.resource.peer is not None and not self.checker.failed_disks & {
                one.id for one in volume.copies
            }
            if (
                copy.volume == name
                and is_healthy
                and machine.running
                and not (machine.process and machine.process.paused)
            ):
                self.sim.trace.emit(machine.name, f"disk failed: volume={name}")
                self.checker.failed_disks.add(key)
                machine.replicas.fail_disk(key)
                self.sim.net.schedule(seconds, setattr, copy.resource.store, "broken", False)

    def _hang_disk(self) -> None:
        """Hang any machine's whole disk, for less or more time than its detection takes."""
        machine = self._rng.choice(list(self.sim.machines.values()))
        if not machine.has_broken_disk:
            machine.break_disk()
            self.sim.net.schedule(self._rng.uniform(5, 40), machine.repair_disk)

    async def _operate(self, until: float) -> None:
        operations: list[Operation] = [self.deploy, self.convert, self.switch, self._set_availability]
        while self.sim.loop.now < until:
            await self._attempt(self._rng.choice(operations), timeout=3.0)
            await asyncio.sleep(self._rng.choice((0.2, 4.0, 12.0)))
            if self._rng.random() < 0.3:
                machine = self._rng.choice(list(self.sim.machines.values()))
                self.fail_disk(machine, self._rng.choice(("data", "notes")), self._rng.uniform(1, 15))
            if self._rng.random() < 0.1:
                self._hang_disk()
            if self._rng.random() < 0.1:
                self._backup = self._state

    async def _lose_managers(self) -> None:
        self.sim.trace.emit("operator", "all managers wiped")
        managers = self.sim.with_role("manager")
        for machine in managers:
            machine.kill(power=True)
            machine.storage = SimStorage(f"{self.sim.seed} disk {machine.name} {self.sim.loop.now}")
        for machine in managers:
            machine.start()
            await asyncio.sleep(3)

    async def settle(self) -> None:
        """Undo the drains, deploy what is missing, and wait until it all runs on two current copies."""
        await self._wait_for(self._missing_nodes)
        for operation in (remove_lost_nodes, partial(self._set_availability, to="active")):
            await self._attempt(operation)
        for name in self.volumes:
            if self._state.service_named(name) is None:
                await self._attempt(partial(self.deploy, name=name))
        await self._wait_for(self._unsettled)

    def _unsettled(self) -> Iterator[str]:
        state = self._state
        for volume in (item for item in state.replicated_volumes if item.phase != "retired"):
            is_whole = sum(replica_notes.is_current(state, volume, copy) for copy in volume.copies) == 2
            if not is_whole or volume.step or volume.discarded or volume.capacity != volume.size:
                copies = replica_notes.describe_copies(state, volume)
                yield f"{volume!r} at step {volume.step!r}: {copies} {volume.error}"
        for name in self.volumes:
            service = state.service_named(name)
            tasks = state.tasks_of(service.id) if service else []
            live = [task.status for task in tasks if task.desired <= TaskState.RUNNING]
            if [status.state for status in live] != [TaskState.RUNNING]:
                yield f"{name} has the tasks {[(status.state.api_name, status.err) for status in live]}"

    async def run_rounds(self) -> None:
        """Run the seed's drill, and then random operations and faults."""
        await self._drill(self.stage)
        self.sim.heal()
        await self.settle()
        for _ in range(ROUNDS):
            length = self._duration / ROUNDS
            await asyncio.gather(self._operate(self.sim.loop.now + length), self._nemesis.run(length))
            self.sim.heal()
            if self._restores:
                await self._lose_managers()
            await self.settle()

    async def main(self) -> None:
        """Form the cluster and run the rounds."""
        sim = self.sim
        drbd = asyncio.create_task(self.drbd.run())
        sim.heal()
        await self._wait_for(self._missing_nodes)
        self._backup = self._state  # a backup from before any volume existed
        await self.settle()
        await self.run_rounds()
        drbd.cancel()


def _in_use(machine: SimMachine, name: str) -> bool:
    return any(
        one.state == "running" and name in mounted_volumes(one) for one in machine.dockerd.containers.values()
    )


def _kill(machine: SimMachine, name: str) -> None:
    for container in list(machine.dockerd.containers.values()):
        if container.state == "running" and name in mounted_volumes(container):
            machine.dockerd.exit_container(container, 137)
