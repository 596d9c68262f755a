"""A manager with an empty store recovers a pushed image from a worker's Engine."""

import asyncio
import io
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from swarmpy.features.images import streams as image_transfer
from swarmpy.features.images.adapter.archive import unpack
from swarmpy.features.images.adapter.store import FileBlobStore
from swarmpy.features.images.agent.streams import ImageStreams
from swarmpy.features.images.manager.replica import ImageReplica
from swarmpy.features.images.port import ImagePorts, LocalImage
from swarmpy.model.commands import RecordImage
from swarmpy.model.errors import Unavailable
from swarmpy.model.objects import Image, Node
from swarmpy.ports import Body
from tests.features.images.exports import export
from tests.features.images.plan_harness import Cluster
from tests.features.images.streams import End

COMPRESSED, PLAIN = export(), export(top=b"top")


class Rig:
    """Stands in for the control plane and for the Engine of the worker w1."""

    def __init__(self, directory: Path, pushed: bytes, exported: bytes) -> None:
        self.manager, self.worker = FileBlobStore(directory / "m1"), FileBlobStore(directory / "w1")
        self.image, self._exported = unpack(io.BytesIO(pushed), FileBlobStore(directory / "lost")), exported
        self.cluster = Cluster()
        self.cluster.submit(RecordImage(image=self.image, name="app"))

    async def repair(self) -> None:
        await ImageReplica("m1", self.manager, self)._reconcile()

    async def read_state(self) -> Any:
        return self.cluster.state

    async def submit(self, command: RecordImage) -> None:
        self.cluster.submit(command)

    @asynccontextmanager
    async def open_stream(self, node: Node, kind: str, params: Body) -> AsyncIterator[End]:
        if node.id != "node-w1" or kind != image_transfer.EXPORT.kind:
            raise Unavailable("it has no copy")
        queues = (asyncio.Queue[Body](), asyncio.Queue[Body]())
        handler = dict(ImageStreams(ImagePorts(self.worker, self)).handlers())[kind]
        agent = asyncio.create_task(handler(End(*queues), params))
        try:
            yield End(*reversed(queues))
        finally:
            queues[0].put_nowait({})
            await agent

    async def inspect(self, _name: str) -> LocalImage:
        return LocalImage("id", self.image.id, 0)

    async def export(self, _local: LocalImage, _progress: Callable[[int], None]) -> Image:
        return unpack(io.BytesIO(self._exported), self.worker)


@pytest.mark.parametrize("exported", [COMPRESSED, PLAIN], ids=["as pushed", "uncompressed"])
async def test_image_is_recovered_and_the_worker_keeps_no_blobs(tmp_path: Path, exported: bytes) -> None:
    rig = Rig(tmp_path, COMPRESSED, exported)
    await rig.repair()
    recorded = rig.cluster.state.images[rig.image.id]
    assert (recorded.layers == rig.image.layers) == (exported is COMPRESSED)
    assert recorded.tags == ("app:latest",)
    assert rig.manager.digests() == {blob.digest for blob in recorded.blobs}
    assert not rig.worker.digests()


async def test_layers_that_the_configuration_does_not_list_are_refused(tmp_path: Path) -> None:
    rig = Rig(tmp_path, PLAIN, export(top=b"another"))
    with pytest.raises(Unavailable, match="cannot copy app:latest"):
        await rig.repair()
    assert rig.cluster.state.images[rig.image.id].layers == rig.image.layers
