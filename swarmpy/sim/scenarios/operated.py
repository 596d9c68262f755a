"""The base of scenarios in which an operator works on a cluster of whole daemons."""

import asyncio
import random
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import suppress

from swarmpy.adapters.raft import RaftSettings
from swarmpy.model.errors import ClusterError
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.specs import SECOND
from swarmpy.node.node import Node
from swarmpy.ports import ControlPlane, InitRequest, JoinRequest, RaftRole, RestoreRequest
from swarmpy.sim.checkers import invariants
from swarmpy.sim.checkers.snapshots import SnapshotChecker
from swarmpy.sim.fakes.dependencies import SimDependencies, deterministic_pki
from swarmpy.sim.fakes.environment import SimMachine, Simulation, Violation
from swarmpy.sim.faults.nemesis import Nemesis
from swarmpy.sim.scenarios.outcome import Outcome
from swarmpy.sim.workloads.databases import Operation
from swarmpy.state.cluster_state import ClusterState

OBSERVE_INTERVAL = 0.25
SETTLE_TIMEOUT = 400.0
"""Virtual seconds within which the cluster must converge. It covers the backoff of a failed volume move."""


class OperatedScenario(ABC):
    """Forms the cluster, follows its leader's state, and runs operations on its managers."""

    _nemesis: Nemesis

    def __init__(self, sim: Simulation, rng: random.Random, managers: int, workers: int) -> None:
        self.sim = sim
        self._rng = rng
        for number in range(1, managers + 1):
            sim.add_machine(f"m{number}", f"192.168.0.{number}", self._program, "manager")
        for number in range(1, workers + 1):
            sim.add_machine(f"w{number}", f"192.168.1.{number}", self._program, "worker")
        self._state = ClusterState()
        """The latest state that a leader was seen to have."""
        self._backup: ClusterState | None = None
        self._completed = 0
        self._snapshots = SnapshotChecker(sim)

    @abstractmethod
    async def main(self) -> None:
        """Run the operations and faults."""

    @abstractmethod
    def _check(self) -> None:
        """Check the scenario's invariants. Called every OBSERVE_INTERVAL."""

    async def _program(self, machine: SimMachine) -> None:
        """Run a daemon. Without a state, m1 creates or restores the cluster and the others join it."""
        dependencies = SimDependencies(machine, RaftSettings(), lambda *_: None)
        node = Node(dependencies)
        first = self.sim.machines["m1"]
        machine.program_state |= {"node": node, "leads": lambda: _leader_state(node) is not None}
        machine.program_state["dependencies"] = dependencies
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
            await asyncio.sleep(OBSERVE_INTERVAL)
            for machine in self.sim.running:
                state = _leader_state(machine.program_state["node"]) if machine.is_leader() else None
                if state is not None and state.version > self._state.version:
                    self._state = state
                    for problem in invariants.check(state):
                        self.sim.report_violation("state-invariants", str(problem))
                    for failure in self._snapshots.check_state(state):
                        self.sim.report_violation(*failure)
            self._check()

    async def _attempt(
        self, operation: Operation, timeout: float = 20.0, rng: random.Random | None = None
    ) -> None:
        """Run an operation on a manager, which may refuse it or die."""
        managers = [
            item for item in self.sim.running if getattr(item.program_state.get("node"), "control", None)
        ]
        if not managers:
            return
        rng = rng or self._rng
        machine = rng.choice(managers)

        async def work(control: ControlPlane) -> None:
            with suppress(ClusterError):
                await operation(control, await control.read_state())
                self._completed += 1

        assert machine.process is not None
        self.sim.trace.emit("operator", f"{getattr(operation, '__name__', 'repair')} on {machine.name}")
        running = self.sim.loop.spawn(machine.process, work(machine.program_state["node"].control))
        await asyncio.wait([running], timeout=timeout)

    def _missing_nodes(self) -> Iterator[str]:
        ready = {node.id for node in self._state.nodes if node.status.state is NodeState.READY}
        for machine in self.sim.machines.values():
            node = machine.program_state.get("node")
            if not machine.restart_on_heal:  # it is lost for good
                continue
            if node is None or node.view().node_id not in ready or not node._member.connected:
                yield f"node {machine.name} is not ready"

    async def _wait_for(self, problems: Callable[[], Iterator[str]]) -> None:
        deadline = self.sim.loop.now + SETTLE_TIMEOUT
        await asyncio.sleep(5)
        while (problem := next(problems(), None)) is not None:
            if self.sim.loop.now > deadline:
                self.sim.report_violation(
                    "converges", f"{SETTLE_TIMEOUT:g} s after the last fault: {problem}"
                )
            await asyncio.sleep(1)

    async def _observed_main(self) -> None:
        observer = asyncio.create_task(self._observe())
        await self.main()
        if next(self._snapshots.check_converged(self._state, frozenset()), None):
            await self._wait_for(
                lambda: (text for _, text in self._snapshots.check_converged(self._state, frozenset()))
            )
        observer.cancel()
        for error in (*self.sim.net.handler_errors, *self.sim.loop.unhandled_errors):
            self.sim.report_violation("no-crash", error)

    def run(self) -> Outcome:
        """Run the scenario and return its outcome."""
        sim = self.sim
        try:
            with deterministic_pki(str(sim.seed)):
                sim.loop.run(self._observed_main())
        except Violation as violation:
            sim.violation = sim.violation or violation
        return Outcome.of(sim, self._nemesis.injected, self._completed)


def _leader_state(node: Node) -> ClusterState | None:
    manager = node._member._manager if node._member is not None else None
    return manager.store.state if manager and manager.log.status().role is RaftRole.LEADER else None
