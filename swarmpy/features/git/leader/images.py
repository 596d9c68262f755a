"""Has a node build an image, and brings it to the leader. All functions raise ClusterError."""

import asyncio
import hashlib
from collections.abc import AsyncIterator, Callable
from contextlib import suppress

import msgspec

from swarmpy.features.git.port import OutOfMemory
from swarmpy.features.images import streams as transfer
from swarmpy.features.images.port import BlobStore
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.calls import Empty
from swarmpy.model.errors import FailedPrecondition, Unavailable
from swarmpy.model.images import DIGEST, MAX_CONFIG_BYTES, parse_config
from swarmpy.model.objects import Image, Node
from swarmpy.model.streams.builds import BUILD, Event, Recipe
from swarmpy.plan import images
from swarmpy.ports import MAX_CHUNK_BYTES, Body
from swarmpy.streams.calls import Exchange, open_call

MAX_LAYERS = 255


async def build(
    leader: LeaderContext,
    store: BlobStore,
    node: Node,
    recipe: Recipe,
    context: AsyncIterator[bytes],
    output: Callable[[str], None],
) -> Image:
    """Build an image into this manager's store, which the caller holds."""
    allowed = images.blob_sizes(base.image for base in recipe.bases if base.image)
    async with open_call(leader.open_stream, node, BUILD, Empty()) as stream:
        await stream.send(msgspec.to_builtins(recipe))
        while "context" not in (message := await transfer.send_blobs(stream, store, allowed)):
            _read(message, node, output)
        sending = asyncio.create_task(_send_context(stream, context))
        receiving = asyncio.create_task(_receive_image(stream, node, output))
        try:
            for done in asyncio.as_completed([sending, receiving]):
                await done
        finally:
            sending.cancel()
            receiving.cancel()
            await asyncio.gather(sending, receiving, return_exceptions=True)
        return await _copy(stream, store, receiving.result(), recipe.limits.size)


async def _send_context(stream: Exchange[Event], context: AsyncIterator[bytes]) -> None:
    async for data in context:
        for start in range(0, len(data), MAX_CHUNK_BYTES):
            await stream.send({"data": data[start : start + MAX_CHUNK_BYTES]})
    await stream.send({})


async def _receive_image(stream: Exchange[Event], node: Node, output: Callable[[str], None]) -> Image:
    while True:
        if image := _read(await stream.recv(), node, output):
            return image
        await asyncio.sleep(0)  # a build may write without pause


def _read(message: Body, node: Node, output: Callable[[str], None]) -> Image | None:
    try:
        event = BUILD.decode_reply(message)
    except msgspec.ValidationError:
        raise Unavailable(f"node {node.hostname} sent a malformed message") from None
    if event.failed:
        kind = OutOfMemory if event.out_of_memory else FailedPrecondition
        raise kind(f"the build failed on node {node.hostname}: {event.failed}")
    output(event.output)
    return event.image


async def _copy(stream: Exchange[Event], store: BlobStore, offered: Image, limit: int) -> Image:
    """Copy a built image from its node into the store, and return its record.

    The node is not trusted: the record has only what the blobs themselves say.
    """
    blobs = offered.blobs
    if not all(DIGEST.fullmatch(blob.digest) and blob.size >= 0 for blob in blobs):
        raise FailedPrecondition("the image is malformed")
    if len(offered.layers) > MAX_LAYERS or offered.config_size > MAX_CONFIG_BYTES:
        raise FailedPrecondition(
            f"the image has more than {MAX_LAYERS} layers or {MAX_CONFIG_BYTES >> 20} MiB of settings: "
            "shorten the Dockerfile"
        )
    if sum(blob.size for blob in blobs) > 2 * limit:
        raise FailedPrecondition(f"the image has more than {limit >> 20:,} MiB: raise --build-size")
    await transfer.copy_missing(stream, store, offered)
    await stream.send({"end": True})
    data = b"".join([part async for part in transfer.read_blob(store, offered.config)])
    with suppress(ValueError):
        config = parse_config(data)
        return Image(
            id=hashlib.sha256(data).hexdigest(),
            os=config.os,
            architecture=config.architecture,
            config_size=len(data),
            layers=offered.layers,
        )
    raise FailedPrecondition("the image's configuration is malformed")
