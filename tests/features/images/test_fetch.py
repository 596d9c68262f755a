"""An agent's fetcher against managers' replicas, with real blob stores and in-memory streams."""

import asyncio
import io
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from swarmpy.features.images import streams as image_transfer
from swarmpy.features.images.adapter.archive import unpack
from swarmpy.features.images.adapter.store import FileBlobStore
from swarmpy.features.images.agent.fetcher import ImageFetcher
from swarmpy.features.images.manager.replica import ImageReplica
from swarmpy.features.images.port import ImagePorts, ReadBlob
from swarmpy.model.commands import RecordImage
from swarmpy.model.errors import PermissionDenied
from swarmpy.model.images import parse_config
from swarmpy.model.objects import Blob, Image, Node
from swarmpy.plan.template import NodeContext
from swarmpy.ports import Body, EngineError, Peer, TransportError
from swarmpy.state.changes import Put
from tests.features.images.exports import LAYERS, export
from tests.features.images.plan_harness import Cluster
from tests.features.images.streams import End

WORKER = Peer("node-w1", "worker", "", "")


class Rig:
    """A worker and two managers. It stands in for the transport, the control plane and the Engine."""

    def __init__(self, directory: Path, architecture: str = "x86_64") -> None:
        self.stores = {name: FileBlobStore(directory / name) for name in ("m1", "m2")}
        self.image, _ = (unpack(io.BytesIO(export()), store) for store in self.stores.values())
        self.replicas = {name: ImageReplica(name, store, self) for name, store in self.stores.items()}
        self.cluster = Cluster()
        self.cluster.submit(RecordImage(image=self.image, name="app"))
        self.cluster.run("app")
        self.fetcher = ImageFetcher(
            ImagePorts(FileBlobStore(directory / "w1"), self),
            self,
            self,
            lambda: [(name, name) for name in self.stores],
            lambda: NodeContext(WORKER.node_id, architecture=architecture),
        )
        self.present: list[Sequence[str]] = []
        self.loads: list[list[bytes]] = []
        self.needs_all_layers = False
        self.silent: set[str] = set()
        self.late: set[str] = set()
        self.waited = 0.0

    async def fetch(self) -> None:
        await self.fetcher.fetch(self.image.id, lambda _: None)

    async def call(self, address: str, method: str, body: Body, *, timeout: float) -> Body:
        if address in self.silent:
            self.waited += timeout
            raise TransportError("timed out")
        if method == "cluster.managers":
            if address in self.late:
                raise TransportError("timed out")
            return {}
        return await self.replicas[address].serve_request(WORKER, body)

    async def read_state(self) -> Any:
        return self.cluster.state

    @asynccontextmanager
    async def open_stream(self, _node: Node, _kind: str, params: Body) -> AsyncIterator[End]:
        self.offered = params
        queues = (asyncio.Queue[Body](), asyncio.Queue[Body]())
        agent = asyncio.create_task(
            self.fetcher.accept(End(*queues), image_transfer.RECEIVE.decode_request(params))
        )
        yield End(*reversed(queues))
        await agent

    async def has_image(self, _tag: str) -> bool:
        return bool(self.loads)

    async def reusable_layers(self) -> list[Sequence[str]]:
        return self.present

    async def load(self, image: Image, blobs: Sequence[Blob], read: ReadBlob) -> None:
        if self.needs_all_layers and set(blobs) != set(image.blobs):
            raise EngineError("content not found")
        self.loads.append([b"".join([data async for data in read(blob)]) for blob in blobs][1:])


@pytest.fixture
async def rig(tmp_path: Path, request: pytest.FixtureRequest) -> AsyncIterator[Rig]:
    made = Rig(tmp_path, getattr(request, "param", "x86_64"))
    yield made
    for replica in made.replicas.values():
        await replica.stop()


async def test_nodes_are_offered_only_the_fields_that_they_need(rig: Rig) -> None:
    rig.cluster.put(Put(replace(rig.cluster.state.images[rig.image.id], used_by="s", unused_since=1)))
    await rig.fetch()
    assert rig.offered["image"].keys().isdisjoint({"used_by", "unused_since"})


async def test_concurrent_tasks_share_one_fetch(rig: Rig) -> None:
    await asyncio.gather(rig.fetch(), rig.fetch(), rig.fetch())
    assert rig.loads == [list(LAYERS)]


@pytest.mark.parametrize(
    ("needs_all", "loaded"), [(False, []), (True, list(LAYERS))], ids=["partial", "whole"]
)
async def test_present_layers_travel_only_if_needed(rig: Rig, needs_all: bool, loaded: list[bytes]) -> None:
    rig.present = [parse_config(rig.stores["m1"].path(rig.image.digest).read_bytes()).rootfs.diff_ids]
    rig.needs_all_layers = needs_all
    await rig.fetch()
    assert rig.loads == [loaded]


@pytest.mark.parametrize("manager", ["m1", "m2"])
async def test_another_manager_serves_if_a_copy_is_corrupt(rig: Rig, manager: str) -> None:
    rig.stores[manager].path(rig.image.layers[1].digest).write_bytes(b"something else")
    await rig.fetch()
    assert rig.loads == [list(LAYERS)]


@pytest.mark.parametrize("manager", ["m1", "m2"])
async def test_a_dead_manager_hardly_delays_a_fetch(rig: Rig, manager: str) -> None:
    rig.silent = {manager}
    await rig.fetch()
    assert rig.loads == [list(LAYERS)]
    assert rig.waited <= 2


async def test_slow_managers_still_serve(rig: Rig) -> None:
    rig.late = {"m1", "m2"}
    await rig.fetch()
    assert rig.loads == [list(LAYERS)]


@pytest.mark.parametrize("rig", ["aarch64"], indirect=True)
async def test_another_architecture_is_refused(rig: Rig) -> None:
    with pytest.raises(EngineError, match="built for amd64, but this node is aarch64"):
        await rig.fetch()


async def test_a_node_gets_only_the_images_of_its_tasks(rig: Rig) -> None:
    rig.cluster.push("a" * 64, "other")
    for peer, image_id in (
        (WORKER, "a" * 64),
        (WORKER, ""),
        (Peer("node-w2", "worker", "", ""), rig.image.id),
    ):
        with pytest.raises(PermissionDenied):
            await rig.replicas["m1"].serve_request(peer, {"image": image_id})
    stream = End(requests := asyncio.Queue[Body](), asyncio.Queue[Body]())
    requests.put_nowait({"blob": rig.image.layers[0].digest})
    with pytest.raises(PermissionDenied):
        await image_transfer.send_blobs(stream, rig.stores["m1"], [rig.image.digest])
