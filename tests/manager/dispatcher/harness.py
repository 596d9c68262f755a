"""A leader with its dispatcher, whose nodes are only session endpoints."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from swarmpy.manager.dispatcher.dispatcher import Dispatcher
from swarmpy.manager.dispatcher.tcp_probes import TcpProber
from swarmpy.model import messages as m
from swarmpy.model.commands import JoinNode, UpdateNode
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.objects import NodeDescription
from swarmpy.ports import Peer
from tests.manager.fakes import Pipe, pipe
from tests.manager.writer_harness import WriterHarness

LEADER_PEER = Peer("m1", "manager", "c", "1", "10.0.0.1")


class NoProbeTransport:
    """A transport on which every TCP probe fails."""

    async def tcp_probe(self, host: str, port: int, *, timeout: float) -> bool:
        return False


class Cluster(WriterHarness):
    """A leader with its dispatcher. Nodes are only session endpoints."""

    async def begin(self) -> None:
        await super().begin()
        submit, state = self.writer.submit, lambda: self.store.state
        machines = TcpProber(NoProbeTransport(), submit, state, self.writer.now)
        self.dispatcher = Dispatcher(submit, state, self.clock, self.log, machines)
        self.store.watch(self.dispatcher.on_state_change)
        self.watching = asyncio.create_task(self.dispatcher.run())
        await self.writer.submit(JoinNode(id="w1", role=Role.WORKER, address="10.0.0.2", certificate=""))

    def dial(self, node_id: str, hello: dict[str, object] | None = None) -> tuple[Pipe, asyncio.Task[None]]:
        near, far = pipe(Peer(node_id, "worker", "c", "2", "10.0.0.2"), LEADER_PEER)
        description = NodeDescription(hostname=node_id, engine_version="28.5.0")
        body = hello or m.to_body(m.Hello(node_id=node_id, description=description))

        async def serve() -> None:
            try:
                await self.dispatcher.serve(far, body)
            finally:
                await far.close()

        return near, asyncio.create_task(serve())

    async def node_is(self, node_id: str, state: NodeState) -> None:
        async with asyncio.timeout(5):
            while self.store.state.nodes[node_id].status.state is not state:
                await self.store.wait_changed(self.store.state.version, timeout=5)


@pytest.fixture
async def cluster() -> AsyncIterator[Cluster]:
    made = Cluster()
    await made.begin()
    yield made
    for task in (made.watching, made.task):
        task.cancel()
    await asyncio.gather(made.watching, made.task, return_exceptions=True)


async def receive(end: Pipe, kind: type) -> m.LeaderMessage:
    async with asyncio.timeout(5):
        while not isinstance(message := m.decode_leader_message(await end.recv()), kind):
            pass
    return message


async def drained(cluster: Cluster) -> None:
    node = cluster.store.state.nodes["m1"]
    spec = '{"Role":"manager","Availability":"drain"}'
    await cluster.writer.submit(UpdateNode(node="m1", version=node.version, spec=spec))
