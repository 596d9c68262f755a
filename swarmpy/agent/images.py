"""Stream handlers for this node's blob store and the pushed images in its Engine (see `image_transfer`)."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

import msgspec

from swarmpy.model.images import engine_tag
from swarmpy.model.objects import Image
from swarmpy.ports import Body, Channel, EngineError, StreamHandler
from swarmpy.ports.images import ImagePorts
from swarmpy.streams import image_transfer as transfer

logger = logging.getLogger(__name__)

LIST_BATCH = 1000
"""Digests per message of a listing."""


def _keep_alive(channel: Channel) -> Callable[[int], None]:
    """Return a progress callback that keeps the receiver of a long export from timing out."""
    loop = asyncio.get_running_loop()
    sent_at = loop.time()

    def on_progress(_size: int) -> None:
        nonlocal sent_at
        if loop.time() - sent_at > transfer.KEEP_ALIVE_INTERVAL:
            sent_at = loop.time()
            channel.try_send({})

    return on_progress


class ImageStreams:
    """Serves the image streams that managers open."""

    def __init__(self, ports: ImagePorts) -> None:
        self._store, self._engine = ports.store, ports.engine
        self._exported: set[str] = set()
        """Blobs that exports have added to a worker's store. The last export to end removes them."""

    def handlers(self) -> dict[str, StreamHandler]:
        """Return the handlers by stream kind."""
        return {
            transfer.STORE: self._receive,
            transfer.SERVE: self._serve,
            transfer.EXPORT: self._export,
            transfer.LIST: self._list,
            transfer.REMOVE: self._remove,
        }

    async def _receive(self, channel: Channel, params: Body) -> None:
        with self._store.hold():
            await transfer.copy_missing(channel, self._store, msgspec.convert(params["image"], Image))
            await channel.send({"end": True})
            await channel.recv()  # the stream ends once the image is in the Raft log

    async def _serve(self, channel: Channel, _params: Body) -> None:
        await transfer.send_blobs(channel, self._store, self._store.digests())

    async def _export(self, channel: Channel, params: Body) -> None:
        """Export an image that the managers have lost, or that another node cannot pull. A manager, told by
        `keep`, leaves it to its replica to remove the blobs.
        """
        stored = self._store.digests()
        try:
            if task_id := params.get("task"):
                local = await self._engine.inspect_of_task(str(task_id))
            else:
                local = await self._engine.inspect(engine_tag(str(params["id"])))
        except EngineError as error:
            await channel.send({"failed": str(error)})
            return
        try:
            with self._store.hold():
                image = await self._engine.export(local, _keep_alive(channel))
                await channel.send({"image": msgspec.to_builtins(image)})
                await transfer.send_blobs(channel, self._store, {blob.digest for blob in image.blobs})
        except EngineError as error:
            await channel.send({"failed": str(error)})
        finally:
            if not params.get("keep"):
                self._exported |= self._store.digests() - stored
                await self._store.sweep(self._store.digests() - self._exported)

    async def _list(self, channel: Channel, _params: Body) -> None:
        blobs, problem = sorted(self._store.digests()), ""
        try:
            loaded = await self._engine.pushed()
        except EngineError as error:
            loaded, problem = [], str(error)
        for key, values in (("blobs", blobs), ("loaded", loaded)):
            for start in range(0, len(values), LIST_BATCH):
                await channel.send({key: values[start : start + LIST_BATCH]})
        await channel.send({"end": True, "problem": problem})

    async def _remove(self, channel: Channel, params: Body) -> None:
        """Remove each image that the manager names. `clear_store` is for a node that was demoted."""
        if params.get("clear_store"):
            await self._store.sweep(())
        while image_id := (await channel.recv()).get("image"):
            try:
                await self._engine.remove(image_id)
            except EngineError as error:
                await channel.send({"failed": str(error)})
            else:
                logger.info("pushed image removed: image=%s", image_id)
                await channel.send({})
        await channel.send({"end": True})
