"""The transfer of image blobs over a stream, for agents, managers and the API.

The receiver leads. It sends `{"blob": DIGEST}`, and the sender answers with `{"data": BYTES}` messages and
then `{}` or `{"failed": TEXT}`. After a digest mismatch the receiver sends `{"verify": DIGEST}`,
so that the sender drops a corrupt copy. Any other message ends the transfer.
"""

import hashlib
from collections.abc import AsyncGenerator, Callable, Collection, Sequence
from contextlib import AsyncExitStack, aclosing
from typing import Any

import msgspec
from msgspec.structs import replace

from swarmpy.features.images.port import BlobStore
from swarmpy.model.calls import Done, Empty, NodeCall
from swarmpy.model.errors import ClusterError, PermissionDenied, Unavailable
from swarmpy.model.objects import Blob, Image, Node
from swarmpy.plan.images import blob_sizes
from swarmpy.ports import Body, Stream
from swarmpy.streams.calls import OpenStream, open_call
from swarmpy.streams.keep_alive import next_message
from swarmpy.streams.task_group import TaskGroup

_REQUESTS = ("blob", "verify")


class ReceiveParams(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The ID or copy key that the node asked for. `image` has the fields of an `Image` that it needs."""

    id: str
    image: dict[str, Any] | None = None


class StoreParams(msgspec.Struct, frozen=True, kw_only=True):
    """The image whose blobs follow."""

    image: Image


class ExportParams(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Selects the pushed image `id`, or the image of the container of `task`."""

    id: str = ""
    task: str = ""
    keep: bool
    """Whether the node is a manager, whose replica removes the blobs."""


class Offer(msgspec.Struct, frozen=True, kw_only=True):
    """The description of an exported image."""

    image: Image


class ListReply(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Some of the store's digests or of the Engine's image IDs, or the `end` with its `problem`."""

    blobs: tuple[str, ...] = ()
    loaded: tuple[str, ...] = ()
    end: bool = False
    problem: str | None = None


class RemoveParams(msgspec.Struct, frozen=True, kw_only=True):
    """`clear_store` is for a node that was demoted."""

    clear_store: bool = False


class RemoveReply(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Answers one `{"image": ID}`. An empty ID is answered with `end`."""

    failed: str = ""
    end: bool = False


RECEIVE = NodeCall("image.receive", ReceiveParams, Done, timeout=None)
"""Answers a node's `image.request` call. The node receives blobs for its Engine. For a copy from another
node, the stream begins with what that node sends on `EXPORT`.
"""
STORE = NodeCall("image.store", StoreParams, Done, timeout=None)
"""Another manager receives an image's blobs for its store, and holds them until the stream ends."""
SERVE = NodeCall("image.serve", Empty, Empty, timeout=None)
"""The node sends blobs from its store."""
EXPORT = NodeCall("image.export", ExportParams, Offer, timeout=None)
"""The node exports an image from its Engine, and sends the reply and then blobs. Until then it sends `{}`
while the export makes progress. Without the image, it sends `{"failed": TEXT}`.
"""
LIST = NodeCall("image.list", Empty, ListReply, timeout=30.0)
"""The node reports the pushed images in its Engine and the blobs in its store."""
REMOVE = NodeCall("image.remove", RemoveParams, RemoveReply, timeout=120.0)
"""The node removes pushed images from its Engine. The timeout is for each image."""


class CorruptBlobError(Unavailable):
    """A blob's content does not have its digest."""


async def send_blobs(
    stream: Stream, store: BlobStore, allowed: Collection[str], count: Callable[[int], None] = lambda _: None
) -> Body:
    """Answer requests for the `allowed` digests, and return the message that ends the transfer.

    `count` is called with the size of each chunk.
    """
    while True:
        request = await stream.recv()
        digest = request.get("blob") or request.get("verify")
        if digest is None:
            return request
        if not isinstance(digest, str) or digest not in allowed:
            raise PermissionDenied("the requested blob is not part of the image")
        if "verify" in request:
            await store.verify(digest)
            await stream.send({})
            continue
        async with aclosing(_messages(store, digest)) as messages:
            async for message in messages:
                await stream.send(message)
                count(len(message.get("data", b"")))


async def replicate(
    open_stream: OpenStream,
    others: Sequence[Node],
    store: BlobStore,
    image: Image,
    holds: AsyncExitStack,
    count: Callable[[int], None] = lambda _: None,
) -> list[str]:
    """Copy an image to the `others` among the managers, which keep it for as long as `holds` stays open.

    Return the errors. Raises Unavailable without a majority, which the cluster's survival needs too.
    """

    async def copy(node: Node) -> str:
        opening = open_call(open_stream, node, STORE, StoreParams(image=image))
        try:
            await send_blobs(await holds.enter_async_context(opening), store, blob_sizes([image]), count)
        except ClusterError as error:
            return error.message
        return ""

    async with TaskGroup() as group:
        copies = [group.create_task(copy(node)) for node in others]
    errors = [error for task in copies if (error := task.result())]
    if 2 * len(errors) >= len(others) + 1:
        raise Unavailable(f"cannot copy the image to a majority of the managers: {'; '.join(errors)}")
    return errors


async def _messages(store: BlobStore, digest: str) -> AsyncGenerator[Body]:
    try:
        async with aclosing(store.read(digest)) as chunks:
            async for data in chunks:
                yield {"data": data}
    except ClusterError as error:
        yield {"failed": error.message}
    else:
        yield {}


async def receive_blob(stream: Stream, blob: Blob) -> AsyncGenerator[bytes]:
    """Implements `ReadBlob` on a stream."""
    await stream.send({"blob": blob.digest})
    try:
        async with aclosing(verified(blob, _chunks(stream))) as chunks:
            async for data in chunks:
                yield data
    except CorruptBlobError:
        await stream.send({"verify": blob.digest})
        await next_message(stream)
        raise


async def read_blob(store: BlobStore, blob: Blob) -> AsyncGenerator[bytes]:
    """Implements `ReadBlob` on the local store."""
    try:
        async with aclosing(verified(blob, store.read(blob.digest))) as chunks:
            async for data in chunks:
                yield data
    except CorruptBlobError:
        await store.verify(blob.digest)
        raise


async def copy_missing(stream: Stream, store: BlobStore, image: Image) -> None:
    """Receive the image's blobs that the store lacks."""
    for blob in image.blobs:
        if blob.digest not in store.digests():
            async with aclosing(receive_blob(stream, blob)) as chunks:
                await store.write(blob, chunks)


async def receive_export(stream: Stream, known: Image) -> Image:
    """Wait for an `EXPORT` stream's description of the image, and return `known` with those layers."""
    return replace(known, layers=(await receive_offer(stream)).layers)


async def receive_offer(stream: Stream) -> Image:
    """Wait for an `EXPORT` stream's description of the image."""
    while not (message := await next_message(stream)):
        pass
    return _offered(message)


def _offered(message: Body) -> Image:
    try:
        return EXPORT.decode_reply(message).image
    except msgspec.ValidationError:
        raise Unavailable(str(message.get("failed", "malformed message"))[:500]) from None


async def relay_offer(sender: Stream, receiver: Stream) -> None:
    """Pass on what an `EXPORT` stream sends up to its description of the image, unless the export fails."""
    while not (message := await next_message(sender)):
        await receiver.send({})
    await receiver.send(EXPORT.encode_reply(Offer(image=_offered(message))))


async def relay_blobs(sender: Stream, receiver: Stream) -> None:
    """Pass on requests for blobs and their answers, until the receiver ends the transfer."""
    while request := {key: value for key, value in (await receiver.recv()).items() if key in _REQUESTS}:
        await sender.send(request)
        while "data" in (message := await next_message(sender)):
            await receiver.send({"data": message["data"]})
        await receiver.send({"failed": str(message.get("failed"))} if message else {})
    await sender.send({"end": True})


async def _chunks(stream: Stream) -> AsyncGenerator[bytes]:
    while message := await next_message(stream):
        data = message.get("data")
        if not isinstance(data, bytes) or not data:
            raise Unavailable(str(message.get("failed", "malformed message"))[:500])
        yield data


async def verified(blob: Blob, chunks: AsyncGenerator[bytes]) -> AsyncGenerator[bytes]:
    """Yield `chunks`, and raise CorruptBlobError at their end if they are not the blob."""
    checksum = hashlib.sha256()
    size = 0
    async with aclosing(chunks):
        async for data in chunks:
            size += len(data)
            if size > blob.size:
                break
            checksum.update(data)
            yield data
    if size != blob.size or f"sha256:{checksum.hexdigest()}" != blob.digest:
        raise CorruptBlobError(f"the copy of blob {blob.digest} is corrupt")
