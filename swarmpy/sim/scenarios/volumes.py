"""The volumes scenario: databases with default settings, under random operations, failures and restores."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial

from swarmpy.adapters.raft import RaftSettings
from swarmpy.model.commands import RemoveNode
from swarmpy.model.errors import ClusterError
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.specs import SECOND
from swarmpy.node.node import Node
from swarmpy.ports import ControlPlane, InitRequest, JoinRequest, RaftRole, RestoreRequest
from swarmpy.sim.checkers.volumes import VolumeChecker
from swarmpy.sim.fakes.dependencies import SimDependencies, deterministic_pki
from swarmpy.sim.fakes.disk import SimStorage
from swarmpy.sim.fakes.environment import SimMachine, Simulation, Violation
from swarmpy.sim.faults.nemesis import Nemesis
from swarmpy.sim.scenarios.outcome import Outcome
from swarmpy.sim.workloads.databases import APPLICATIONS, DatabaseOperator, Operation, services_of
from swarmpy.state import invariants
from swarmpy.state.snapshot import ClusterState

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
ROUNDS = 3
RESTORE_RATE = 0.5
"""Fraction of rounds that end with the loss of all managers and a restore."""
WRITE_INTERVAL = 0.25
SETTLE_TIMEOUT = 400.0
"""Virtual seconds within which all databases must run again. It covers the backoff of a failed move."""


class VolumeScenario:
    """Rounds of operations under faults. After each, every database must come back with all its rows."""

    def __init__(
        self, seed: int, *, managers: int, workers: int, duration: float, faults: Sequence[str] | None = None,
        sink: Callable[[str], None] | None = None,
    ) -> None:  # fmt: skip
        self.sim = sim = Simulation(seed, sink=sink, max_time=duration + (ROUNDS + 1) * 2 * SETTLE_TIMEOUT)
        self._rng, self._duration = sim.make_rng("databases"), duration
        for number in range(1, managers + 1):
            sim.add_machine(f"m{number}", f"192.168.0.{number}", self._program, "manager")
        for number in range(1, workers + 1):
            sim.add_machine(f"w{number}", f"192.168.1.{number}", self._program, "worker")
        self.checker, self._operator = VolumeChecker(sim), DatabaseOperator(self._rng)
        names = FAULTS if faults is None else faults
        self._nemesis = Nemesis(sim, names, interval=FAULT_INTERVAL, fault_duration=FAULT_DURATION)
        self._state = ClusterState()
        """The latest state that a leader was seen to have."""
        self._backup: ClusterState | None = None
        self._completed = 0

    async def _program(self, machine: SimMachine) -> None:
        """Run a daemon. Without a state, m1 creates or restores the cluster and the others join it."""
        node, first = Node(SimDependencies(machine, RaftSettings(), lambda *_: None)), self.sim.machines["m1"]
        machine.program_state |= {"node": node, "leads": lambda: _leader_state(node) is not None}
        await node.start()
        here = machine.address
        if node.view().state == "inactive" and machine is first and self._backup is not None:
            await node.restore(RestoreRequest(self._backup, 3600 * SECOND, listen_address=here))
        elif node.view().state == "inactive" and machine is first:
            await node.init(InitRequest(listen_address=here, advertise_address=here))
        while node.view().state == "inactive":
            await asyncio.sleep(1)
            if (cluster := self._state.cluster) is not None:
                token = cluster.manager_token if machine.role == "manager" else cluster.worker_token
                with suppress(ClusterError):
                    await node.join(
                        JoinRequest((first.address,), token, listen_address=here, advertise_address=here)
                    )
        await asyncio.Event().wait()

    async def _observe(self) -> None:
        while True:
            await asyncio.sleep(WRITE_INTERVAL)
            for machine in self.sim.running:
                state = _leader_state(machine.program_state["node"]) if machine.is_leader() else None
                if state is not None and state.version > self._state.version:
                    self._state = state
                    for problem in invariants.check(state):
                        self.sim.report_violation("state-invariants", str(problem))
            self.checker.write_rows(self._state)

    async def _attempt(self, operation: Operation, timeout: float = 20.0) -> None:
        """Run an operation on a manager, which may refuse it or die."""
        managers = [
            item for item in self.sim.running if getattr(item.program_state.get("node"), "control", None)
        ]
        if not managers:
            return
        machine = self._rng.choice(managers)

        async def work(control: ControlPlane) -> None:
            with suppress(ClusterError):
                await operation(control, await control.read_state())
                self._completed += 1

        assert machine.process is not None
        self.sim.trace.emit("operator", f"{getattr(operation, '__name__', 'repair')} on {machine.name}")
        running = self.sim.loop.spawn(machine.process, work(machine.program_state["node"].control))
        await asyncio.wait([running], timeout=timeout)

    async def _operate(self, until: float) -> None:
        while self.sim.loop.now < until:
            await self._attempt(self._rng.choice(self._operator.operations), timeout=3.0)
            await asyncio.sleep(self._rng.choice((0.0, 0.2, 2.0, 6.0)))
            if self._rng.random() < 0.1:
                self._backup = self._state

    async def _lose_managers(self) -> None:
        """Wipe the managers' state. Their Engines keep their volumes, and perhaps their containers."""
        self.sim.trace.emit("operator", "all managers wiped")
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
        for operation in (_remove_lost_nodes, partial(self._operator.set_availability, to="active")):
            await self._attempt(operation)
        for application in APPLICATIONS:
            await self._attempt(partial(self._operator.deploy, application=application))
        await self._wait_for(self._missing_tasks)

    def _missing_nodes(self) -> Iterator[str]:
        ready = {node.id for node in self._state.nodes if node.status.state is NodeState.READY}
        for machine in self.sim.machines.values():
            node = machine.program_state.get("node")
            if node is None or node.view().node_id not in ready or not node._member.connected:
                yield f"node {machine.name} is not ready"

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

    async def _wait_for(self, problems: Callable[[], Iterator[str]]) -> None:
        deadline = self.sim.loop.now + SETTLE_TIMEOUT
        await asyncio.sleep(5)
        while (problem := next(problems(), None)) is not None:
            if self.sim.loop.now > deadline:
                self.sim.report_violation(
                    "converges", f"{SETTLE_TIMEOUT:g} s after the last fault: {problem}"
                )
            await asyncio.sleep(1)

    async def main(self) -> None:
        """Form the cluster and run the rounds."""
        sim, observer = self.sim, asyncio.create_task(self._observe())
        sim.heal()
        await self._wait_for(self._missing_nodes)
        self._backup = self._state  # one that knows no volume
        await self._settle()
        for _ in range(ROUNDS):
            length = self._duration / ROUNDS
            await asyncio.gather(self._operate(sim.loop.now + length), self._nemesis.run(length))
            sim.heal()
            if self._rng.random() < RESTORE_RATE:
                await self._lose_managers()
            await self._settle()
        observer.cancel()
        for error in (*sim.net.handler_errors, *sim.loop.unhandled_errors):
            sim.report_violation("no-crash", error)

    def run(self) -> Outcome:
        """Run the scenario and return its outcome."""
        sim = self.sim
        try:
            with deterministic_pki(str(sim.seed)):
                sim.loop.run(self.main())
        except Violation as violation:
            sim.violation = sim.violation or violation
        return Outcome(
            sim.seed, sim.violation, sim.trace.hash, sim.loop.steps, sim.loop.now, list(sim.trace.lines),
            self._nemesis.injected, self._completed, sim.trace.count,
        )  # fmt: skip


def _leader_state(node: Node) -> ClusterState | None:
    manager = node._member._manager if node._member is not None else None
    return manager.store.state if manager and manager.log.status().role is RaftRole.LEADER else None


async def _remove_lost_nodes(control: ControlPlane, state: ClusterState) -> None:
    for node in state.nodes:
        if node.status.state is NodeState.DOWN:
            await control.submit(RemoveNode(node=node.id))
