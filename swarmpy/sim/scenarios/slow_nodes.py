"""The slow-nodes scenario: one machine at a time is slow, stalled or cut off, and harms no other."""

import asyncio
import json
from collections.abc import Iterator
from functools import partial
from itertools import product
from typing import Any

from swarmpy.model.commands import CreateService, UpdateNode
from swarmpy.model.lifecycle import NodeState
from swarmpy.plan.orchestrator.progress import count_stopping
from swarmpy.ports import ControlPlane
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.faults.base import Undo, starve
from swarmpy.sim.scenarios.leader_faults import LeaderFaultScenario
from swarmpy.state.cluster_state import ClusterState

MOVABLE = "web"
SERVICES: dict[str, dict[str, Any]] = {
    MOVABLE: {"Mode": {"Replicated": {"Replicas": 4}}},
    "everywhere": {"Mode": {"Global": {}}},
    "constrained": {"Placement": {"Constraints": ["node.hostname==m1"]}},
    "db": {
        "Mode": {"Replicated": {"Replicas": 3}},
        "Mounts": [{"Type": "volume", "Source": "data{{.Task.Slot}}", "Target": "/data"}],
    },
}
SICKNESSES = ("starved", "stalled", "cut-off", "slow-raft")
DURATIONS = (7.0, 15.0, 25.0)
AFTERMATH = 15.0
"""Virtual seconds after a fault in which a write that it delayed may still be under way."""
RECONNECT_LIMIT = 3.0
"""Virtual seconds for which a healthy node may have no session with a healthy leader."""


class SlowNodeScenario(LeaderFaultScenario):
    """Checks that the cluster makes no fault larger, and that the healthy nodes do not wait for the sick one.

    With a single manager, the "cut-off" fault stalls the process instead, because to that manager a partition
    would look like the death of all workers.
    """

    NAME, ROUNDS = "slow-nodes", 2 * len(SICKNESSES)

    def __init__(self, seed: int, **options: Any) -> None:
        super().__init__(seed, **options)
        self._sick: SimMachine | None = None
        self._last_ready: dict[str, float] = {}
        for machine in self.sim.machines.values():
            machine.dockerd.on_signal = partial(self._on_signal, machine)

    def _on_signal(self, machine: SimMachine, container: Container) -> None:
        task = self._state.tasks.get(container.task_id)
        if machine is not self._sick or (task is not None and task.service_id != MOVABLE):
            self.sim.report_violation("fault-stays-local", f"{container.name} was stopped on {machine.name}")

    def _check(self) -> None:
        if self._sick is None:
            return
        now = self.sim.loop.now
        has_healthy_leader = any(one.is_leader() for one in self.sim.running if one is not self._sick)
        for node in self._state.nodes:
            name = node.hostname
            if name != self._sick.name and node.status.state is NodeState.DOWN:
                self.sim.report_violation("fault-stays-local", f"the healthy node {name} was marked down")
            if name == self._sick.name or node.status.state is NodeState.READY or not has_healthy_leader:
                self._last_ready[name] = now
            elif now - self._last_ready.setdefault(name, now) > RECONNECT_LIMIT:
                self.sim.report_violation("leader-is-found", f"{name} has not reached the new leader")

    def _make_sick(self, machine: SimMachine, sickness: str) -> Undo:
        sim = self.sim
        assert machine.process is not None
        if sickness == "starved":
            return starve(sim, machine.process, self._rng)
        if sickness == "cut-off" and len(sim.with_role("manager")) > 1:
            return sim.net.partition([machine.host], [other.host for other in sim.machines.values()])
        if sickness == "slow-raft":
            return self._delay_raft(machine)
        sim.loop.pause(machine.process)
        return partial(sim.loop.resume, machine.process)

    def _delay_raft(self, machine: SimMachine) -> Undo:
        """Slow down the disk, so that the Raft driver waits while the dispatcher keeps answering."""
        machine.storage.latency = (13.0, 14.9)

        def undo() -> None:
            machine.storage.latency = machine.storage.HEALTHY_LATENCY

        return undo

    @staticmethod
    async def _deploy(control: ControlPlane, _state: ClusterState) -> None:
        for name, parts in SERVICES.items():
            container = {"Image": "app", "Mounts": parts.get("Mounts", [])}
            template = {"ContainerSpec": container, "Placement": parts.get("Placement", {})}
            spec = {"Name": name, "TaskTemplate": template, "Mode": parts.get("Mode", {})}
            await control.submit(CreateService(id=name, spec=json.dumps(spec)))

    async def _write(self, control: ControlPlane, state: ClusterState) -> None:
        """Make a change that affects no task, since an idle leader never waits for its disk."""
        node = next(iter(state.nodes))
        spec = json.dumps(json.loads(node.spec) | {"Labels": {"written": str(state.version)}})
        await control.submit(UpdateNode(node=node.id, version=node.version, spec=spec))

    def _unsettled(self) -> Iterator[str]:
        yield from self._missing_nodes()
        yield from self._unconverged(*SERVICES)
        for service in self._state.services:
            if count_stopping(self._state, service):
                yield f"replaced tasks of service {service.name} are still running"

    async def main(self) -> None:
        """Form the cluster, create the services and run the rounds."""
        sim = self.sim
        await self._begin(self._deploy)
        rounds = list(product(SICKNESSES, ("leader", "any")))
        self._rng.shuffle(rounds)
        for sickness, victim in rounds:
            leaders = [machine for machine in sim.running if machine.is_leader()]
            self._sick = self._rng.choice(leaders if leaders and victim == "leader" else sim.running)
            sim.trace.emit("operator", f"fault injected: machine={self._sick.name} kind={sickness}")
            self._nemesis.injected[sickness] += 1
            undo = self._make_sick(self._sick, sickness)
            await self._attempt(self._write, timeout=0.1)
            await asyncio.sleep(self._rng.choice(DURATIONS))
            undo()
            await asyncio.sleep(AFTERMATH)
            await self._wait_for(self._unsettled)
