"""A simulated cluster of whole nodes, which a test drives step by step."""

import asyncio
import json
import re
from collections.abc import Awaitable, Callable
from typing import Any

from swarmpy.adapters.raft import RaftSettings
from swarmpy.model.commands import CreateService, UpdateNode, UpdateService
from swarmpy.model.errors import ClusterError
from swarmpy.model.ids import derive_id
from swarmpy.node.node import Node
from swarmpy.ports import ControlPlane, NodeView
from swarmpy.sim.fakes.dependencies import SimDependencies, deterministic_pki
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.scenarios.cluster import ClusterScenario
from swarmpy.sim.workloads.clients import service_spec

ERROR_PATTERN = re.compile(r"[^\n]{40,500}")
NAME = derive_id("sim service", "web")


class ClusterHarness:
    """A simulated cluster with helpers to break and inspect individual nodes."""

    def __init__(self, managers: int = 1, workers: int = 0, *, seed: int = 5) -> None:
        self.cluster = ClusterScenario(seed, managers=managers, workers=workers, clients=0, faults=[])
        self.cluster.settings = RaftSettings(snapshot_entries=20, keep_entries=5)
        self.stage = self.cluster.sim
        for box in self.stage.machines.values():
            box._program = self.program

    async def program(self, box: SimMachine) -> None:
        """Run the daemon, and keep it running whatever state the node is in."""
        dependencies = SimDependencies(box, self.cluster.settings, self.cluster._instrument_log)
        node = Node(dependencies)
        box.program_state["dependencies"] = dependencies
        box.program_state |= {"node": node, "leads": lambda: self.cluster._is_leader(node)}
        await node.start()
        if node.view().state == "inactive" and not self.cluster.formed:
            await self.cluster._init_or_join(box, node)
        box.program_state["joined"] = True
        await asyncio.get_running_loop().create_future()

    def run(self, scenario: Callable[[], Awaitable[None]]) -> None:
        async def main() -> None:
            await self.cluster.form()
            await scenario()
            assert not self.stage.loop.unhandled_errors
            assert not self.stage.net.handler_errors

        with deterministic_pki("broken log"):
            self.stage.loop.run(main())
        assert self.stage.violation is None

    def box(self, name: str) -> SimMachine:
        return self.stage.machines[name]

    def node(self, name: str) -> Node:
        node: Node = self.box(name).program_state["node"]
        return node

    def view(self, name: str) -> NodeView:
        return self.node(name).view()

    def follower_or_leader(self) -> str:
        """Return the name of a manager that does not lead, if there is one."""
        return min(self.stage.with_role("manager"), key=SimMachine.is_leader).name

    def control(self, name: str) -> ControlPlane:
        control = self.node(name).control
        assert control is not None
        return control

    async def until(self, condition: Callable[[], Any], timeout: float = 30.0) -> None:
        async with asyncio.timeout(timeout):
            while not condition():
                await asyncio.sleep(0.1)

    async def on(self, name: str, work: Callable[[], Awaitable[Any]], timeout: float = 30.0) -> Any:
        """Run `work` in the node's process, retrying while it raises Unavailable."""

        async def insist() -> Any:
            while True:
                try:
                    return await work()
                except ClusterError:
                    await asyncio.sleep(0.2)

        async with asyncio.timeout(timeout):
            return await self.stage.loop.spawn(self.box(name).process, insist())

    async def serve(self, replicas: int, mark: str = "1", on: str = "m1") -> None:
        async def work() -> None:
            spec = service_spec("web", replicas=replicas, mark=mark, image="web:1")
            state = await self.control(on).read_state()
            found = next((service for service in state.services if service.id == NAME), None)
            if found is None:
                await self.control(on).submit(CreateService(id=NAME, spec=spec))
            else:
                await self.control(on).submit(UpdateService(service=NAME, version=found.version, spec=spec))

        await self.on(on, work)
        await self.until(lambda: len(self.running()) == replicas)

    async def set_role(self, name: str, role: str, on: str = "m1") -> None:
        await self.set_role_of(self.view(name).node_id, role, on)

    async def set_role_of(self, key: str, role: str, on: str = "m1") -> None:
        async def work() -> None:
            state = await self.control(on).read_state()
            node = next(node for node in state.nodes if node.id == key)
            spec = {**json.loads(node.spec), "Role": role}
            await self.control(on).submit(UpdateNode(node=key, version=node.version, spec=json.dumps(spec)))

        await self.on(on, work)

    def running(self, name: str | None = None) -> dict[str, int]:
        """Return the running containers and how often each was started."""
        boxes = self.stage.machines.values() if name is None else [self.box(name)]
        return {
            container.id: container.incarnation
            for box in boxes
            for container in box.dockerd.all_containers
            if container.state == "running"
        }

    async def fill(self, name: str) -> None:
        """Fill the disk completely, then write until the Raft log fails."""
        platter = self.box(name).storage
        platter.capacity = platter.used

        async def attempt() -> None:
            count = 0
            while self.view(name).state != "error":
                count += 1
                try:
                    spec = service_spec(f"big{count}", replicas=0, mark="x", image="web:1")
                    await self.control(name).submit(CreateService(id=derive_id("big", str(count)), spec=spec))
                except ClusterError:
                    await asyncio.sleep(0.05)

        async with asyncio.timeout(20):
            await self.stage.loop.spawn(self.box(name).process, attempt())

    def empty(self, name: str) -> None:
        """Delete a manager's Raft log."""
        box = self.box(name)
        for path in [path for path in box.storage.live if path.startswith("raft/")]:
            del box.storage.live[path]
            box.storage.durable.pop(path, None)
        box.storage.directories -= {"raft", "raft/journal", "raft/snapshot"}
        self.cluster.raft_checker.forget(box)


def assert_error(view: NodeView, *parts: str) -> None:
    assert view.state == "error"
    assert ERROR_PATTERN.fullmatch(view.error), view.error
    assert "Errno" not in view.error
    for part in parts:
        assert part in view.error, view.error
