"""Stream handlers for this node's blob store and the pushed images in its Engine (see `images.streams`)."""

import asyncio
import logging
from collections.abc import Callable

from swarmpy.features.images import streams as transfer
from swarmpy.features.images.port import ImagePorts
from swarmpy.model.calls import DONE, Empty
from swarmpy.model.images import engine_tag
from swarmpy.ports import Channel, EngineError
from swarmpy.streams.calls import Handler, handle
from swarmpy.streams.keep_alive import KEEP_ALIVE_INTERVAL

logger = logging.getLogger(__name__)

LIST_BATCH = 1000
"""Digests per message of a listing."""


def _keep_alive(channel: Channel) -> Callable[[int], None]:
    """Return a progress callback that keeps the receiver of a long export from timing out."""
    loop = asyncio.get_running_loop()
    sent_at = loop.time()

    def on_progress(_size: int) -> None:
        nonlocal sent_at
        if loop.time() - sent_at > KEEP_ALIVE_INTERVAL:
            sent_at = loop.time()
            channel.try_send({})

    return on_progress


def _batches(values: tuple[str, ...]) -> list[tuple[str, ...]]:
    return [values[start : start + LIST_BATCH] for start in range(0, len(values), LIST_BATCH)]


class ImageStreams:
    """Serves the image streams that managers open."""

    def __init__(self, ports: ImagePorts) -> None:
        self._store = ports.store
        self._engine = ports.engine
        self._exported: set[str] = set()
        """Blobs that exports have added to a worker's store. The last export to end removes them."""

    def handlers(self) -> list[Handler]:
        """Return the handlers of the calls that it serves."""
        return [
            handle(transfer.STORE, self._receive),
            handle(transfer.SERVE, self._serve),
            handle(transfer.EXPORT, self._export),
            handle(transfer.LIST, self._list),
            handle(transfer.REMOVE, self._remove),
        ]

    async def _receive(self, channel: Channel, params: transfer.StoreParams) -> None:
        with self._store.hold():
            await transfer.copy_missing(channel, self._store, params.image)
            await channel.send(transfer.STORE.encode_reply(DONE))
            await channel.recv()  # the stream ends once the image is in the Raft log

    async def _serve(self, channel: Channel, _params: Empty) -> None:
        await transfer.send_blobs(channel, self._store, self._store.digests())

    async def _export(self, channel: Channel, params: transfer.ExportParams) -> None:
        """Export an image that the managers have lost, or that another node cannot pull."""
        stored = self._store.digests()
        try:
            if params.task:
                local = await self._engine.inspect_of_task(params.task)
            else:
                local = await self._engine.inspect(engine_tag(params.id))
        except EngineError as error:
            await channel.send({"failed": str(error)})
            return
        try:
            with self._store.hold():
                image = await self._engine.export(local, _keep_alive(channel))
                await channel.send(transfer.EXPORT.encode_reply(transfer.Offer(image=image)))
                await transfer.send_blobs(channel, self._store, {blob.digest for blob in image.blobs})
        except EngineError as error:
            await channel.send({"failed": str(error)})
        finally:
            if not params.keep:
                self._exported |= self._store.digests() - stored
                await self._store.sweep(self._store.digests() - self._exported)

    async def _list(self, channel: Channel, _params: Empty) -> None:
        blobs = tuple(sorted(self._store.digests()))
        problem = ""
        try:
            loaded = tuple(await self._engine.pushed())
        except EngineError as error:
            loaded = ()
            problem = str(error)
        replies = [
            *(transfer.ListReply(blobs=batch) for batch in _batches(blobs)),
            *(transfer.ListReply(loaded=batch) for batch in _batches(loaded)),
            transfer.ListReply(end=True, problem=problem),
        ]
        for reply in replies:
            await channel.send(transfer.LIST.encode_reply(reply))

    async def _remove(self, channel: Channel, params: transfer.RemoveParams) -> None:
        """Remove each image that the manager names."""
        if params.clear_store:
            await self._store.sweep(())
        while image_id := (await channel.recv()).get("image"):
            try:
                await self._engine.remove(image_id)
            except EngineError as error:
                await channel.send(transfer.REMOVE.encode_reply(transfer.RemoveReply(failed=str(error))))
            else:
                logger.info("pushed image removed: image=%s", image_id)
                await channel.send(transfer.REMOVE.encode_reply(transfer.RemoveReply()))
        await channel.send(transfer.REMOVE.encode_reply(transfer.RemoveReply(end=True)))
