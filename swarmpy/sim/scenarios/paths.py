"""The paths scenario: overlay paths break between live nodes, and visitors must still reach the database."""

import asyncio
import json
from collections.abc import Iterator
from functools import partial
from typing import Any

from swarmpy.model.commands import CreateNetwork, CreateService
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.lifecycle import Role
from swarmpy.model.network.dataplane import OverlayProbe
from swarmpy.plan.orchestrator.progress import compute_progress
from swarmpy.ports import ControlPlane
from swarmpy.sim.checkers.network import agent_of
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.fakes.prober import Underlay
from swarmpy.sim.faults.base import Undo
from swarmpy.sim.scenarios.leader_faults import LeaderFaultScenario
from swarmpy.state.cluster_state import ClusterState

BROKEN = ("overlay-blocked", "database-blocked", "cut-from-database", "leader-cut-from-database")
HARMLESS = ("lossy", "stalled", "cut-off")
"""Faults that must not make a path count as broken, neither while they last nor as they end."""
LOSS = 0.3
STEERING_TIME = 25.0
"""Virtual seconds within which requests must succeed. A floating address needs another five to move."""
WATCH_TIME = 8.0


class PathScenario(LeaderFaultScenario):
    """Runs each fault once, under a site that has a task on every node and one database."""

    NAME, ROUNDS = "paths", len(BROKEN + HARMLESS)

    def __init__(self, seed: int, **options: Any) -> None:
        super().__init__(seed, **options)
        self._database = self._rng.choice(list(self.sim.machines.values()))
        self._losses: dict[str, float] = {}
        """The share of its overlay packets that a host loses."""
        self._must_serve = False
        self._may_judge = False
        underlay = Underlay(lambda source, target: not self.sim.net.is_blocked(source, target))
        for machine in self.sim.machines.values():
            machine.kernel.underlay = underlay
            machine.kernel.path_prober.answered = partial(self._is_answered, machine)

    def _passes(self, source: str, target: str) -> bool:
        """Return whether an overlay packet and its reply arrive."""
        if source == target:
            return True
        losses = (self._losses.get(host, 0.0) for host in (source, target, target, source))
        return not self.sim.net.is_blocked(source, target) and all(
            self._rng.random() >= one for one in losses
        )

    def _is_answered(self, machine: SimMachine, probe: OverlayProbe) -> bool:
        tables = agent_of(machine)._reconciler.tables.values()
        members = (one for table in tables for one in (*table.nodes, *table.endpoints))
        return any(self._passes(machine.host, one.vtep) for one in members if one.mac == probe.target.mac)

    def _check(self) -> None:
        for node in self._state.nodes:
            if node.description.path_verdict and not self._may_judge:
                self.sim.report_violation("no-false-verdict", f"a path of {node.hostname} counts as broken")
        if self._must_serve:
            for failure in self._failed_requests():
                self.sim.report_violation("visitors-are-steered", failure)

    def _failed_requests(self) -> Iterator[str]:
        if not compute_progress(self._state, self._state.services["db"]).converged:
            yield "the database is out of service"
        for entry in self.sim.machines.values():
            config = entry.kernel.proxy.config
            if config is None or config.cut_off:
                if entry is self._database:
                    yield f"the database's node {entry.name} fails its health path"
                continue
            for server in config.backends[0].servers:
                node = self._state.nodes[self._state.tasks[server.task_id].node_id]
                if not (self._passes(entry.host, node.vtep) and self._passes(node.vtep, self._database.host)):
                    yield f"{entry.name} passes its health path, but sends requests to {node.hostname}"

    def _inject(self, fault: str, victim: SimMachine) -> Undo:
        sim = self.sim
        if fault in ("cut-from-database", "leader-cut-from-database"):
            return sim.net.partition([victim.host], [self._database.host])
        if fault == "cut-off":
            return sim.net.partition([victim.host], [one.host for one in sim.machines.values()])
        if fault == "stalled":
            assert victim.process is not None
            sim.loop.pause(victim.process)
            return partial(sim.loop.resume, victim.process)
        host = self._database.host if fault == "database-blocked" else victim.host
        self._losses[host] = LOSS if fault == "lossy" else 1.0
        return self._losses.clear

    async def _deploy(self, control: ControlPlane, _state: ClusterState) -> None:
        await control.submit(CreateNetwork(id="app", spec=json.dumps({"Name": "app", "Driver": "overlay"})))
        template = {"ContainerSpec": {"Image": "app"}, "Networks": [{"Target": "app"}]}
        stateful = {
            "ContainerSpec": {
                "Image": "app",
                "Mounts": [{"Type": "volume", "Source": "db", "Target": "/db"}],
            },
            "Placement": {"Constraints": [f"node.hostname=={self._database.name}"]},
        }
        routed = {"Labels": {ROUTES_LABEL: "shop.test,port=80,tls=off"}, "Mode": {"Global": {}}}
        services: dict[str, Any] = {"web": routed, "worker": {}, "db": {"TaskTemplate": template | stateful}}
        for name, parts in services.items():
            spec = {"Name": name, "TaskTemplate": template, **parts}
            await control.submit(CreateService(id=name, spec=json.dumps(spec)))

    def _unsettled(self) -> Iterator[str]:
        yield from self._missing_nodes()
        yield from self._unconverged("web", "worker", "db")
        for node in self._state.nodes:
            config = self.sim.machines[node.hostname].kernel.proxy.config
            if node.description.broken_paths or node.description.path_verdict:
                yield f"{node.hostname} still has a broken path"
            elif not config or config.cut_off or len(config.backends[0].servers) < len(self.sim.machines):
                yield f"{node.hostname} does not use all tasks"

    async def _run_round(self, fault: str) -> None:
        sim = self.sim
        victims = sim.running
        if fault == "leader-cut-from-database":
            victims = [one for one in victims if one is not self._database and one.is_leader()]
            if sum(node.role is Role.MANAGER for node in self._state.nodes) < 3:
                return  # no other manager could lead
        elif fault in BROKEN:
            victims = [one for one in victims if one is not self._database and not one.is_leader()]
        if not victims:
            return
        victim = self._rng.choice(victims)
        sim.trace.emit("operator", f"fault injected: machine={victim.name} kind={fault}")
        self._nemesis.injected[fault] = 1
        self._may_judge = fault in BROKEN
        undo = self._inject(fault, victim)
        await asyncio.sleep(STEERING_TIME)
        self._must_serve = fault in BROKEN
        if fault == "overlay-blocked":
            victim.kill()
            victim.start()
        await asyncio.sleep(WATCH_TIME)
        self._must_serve = False
        undo()
        await self._wait_for(self._unsettled)

    async def main(self) -> None:
        """Form the cluster, create the services and run the rounds."""
        await self._begin(self._deploy)
        for fault in self._rng.sample(BROKEN + HARMLESS, self.ROUNDS):
            await self._run_round(fault)
