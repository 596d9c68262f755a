"""A simulated cluster with a database that writes to two volumes."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import count
from typing import Any

from swarmpy.api.volumes.moves import VolumeMoves
from swarmpy.api.volumes.operations import VolumeOperations
from swarmpy.model.commands import CreateService
from swarmpy.model.ids import derive_id
from swarmpy.model.objects import Node
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.volumes import mounted_volumes
from swarmpy.sim.workloads.clients import service_spec
from tests.node.cluster_harness import ClusterHarness

NAMES = ("data", "wal")
MIB = 1 << 20


class Database(ClusterHarness):
    """A cluster with a one-replica service on a worker, which appends to its two volumes at every start."""

    def __init__(self, size: int = 2 * MIB, managers: int = 1) -> None:
        super().__init__(managers, workers=2)
        self.latest = {name: name.encode().ljust(size, b".") for name in NAMES}
        self.starts: list[str] = []
        self.stale_starts: list[str] = []
        """The nodes on which a task started without all that was written before."""
        self.events: list[dict[str, Any]] = []
        self._ids = count()

    async def deploy(self) -> None:
        for name, machine in self.stage.machines.items():
            machine.dockerd.on_start = partial(self._on_start, name)
        spec = json.loads(
            service_spec("db", replicas=1, image="web:1", mark="1", constraints=("node.role==worker",))
        )
        spec["TaskTemplate"]["ContainerSpec"]["Mounts"] = [
            {"Source": name, "Target": f"/{name}"} for name in NAMES
        ]
        command = CreateService(id=derive_id("db"), spec=json.dumps(spec))
        await self.on("m1", lambda: self.control("m1").submit(command))
        await self.until(self.running)
        await asyncio.sleep(2)
        self.source = self.starts[0]
        self.target = "w2" if self.source == "w1" else "w1"
        self.leader = next(box.name for box in self.stage.running if box.is_leader())
        self.server = self.follower_or_leader()
        state = await self.on("m1", self.control("m1").read_state)
        self.nodes: dict[str, Node] = {
            name: state.nodes[self.view(name).node_id] for name in self.stage.machines
        }

    def _on_start(self, node: str, container: Container) -> None:
        content = self.box(node).volumes.content
        for name in mounted_volumes(container):
            if self.starts and content.get(name) != self.latest[name]:
                self.stale_starts.append(node)
            content[name] = self.latest[name] = self.latest[name] + b"+"
        self.starts.append(node)

    def operate(self, work: Callable[[Any], Awaitable[Any]], kind=VolumeOperations) -> asyncio.Future[Any]:
        """Start an operation on a follower, if there is one."""

        async def emit(event: dict[str, Any]) -> None:
            self.events.append(event)

        operations = kind(self.control(self.server), lambda: f"holder{next(self._ids)}", emit)
        return self.stage.loop.spawn(self.box(self.server).process, work(operations))

    def move(self, *, overwrite: bool = False) -> asyncio.Future[Any]:
        source, target = self.nodes[self.source], self.nodes[self.target]
        return self.operate(
            lambda moves: moves.move("data", source, target, overwrite=overwrite), VolumeMoves
        )

    async def wait_for_message(self, key: str) -> None:
        """Return when a message with `key` is sent on any channel."""
        sent = asyncio.Event()
        self.stage.net.on_message = lambda _source, _target, body: sent.set() if key in body else None
        await asyncio.wait_for(sent.wait(), 30)
