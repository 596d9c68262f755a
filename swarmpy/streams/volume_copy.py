"""The manager's end of the volume streams: lists a node's volumes, and copies one between two nodes.

The source is only read, and the target keeps what it receives in staging space until the commit. A copy that
is interrupted therefore needs no undoing. Everything here raises ClusterError.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Any, Protocol

import msgspec

from swarmpy.model.calls import NodeCall
from swarmpy.model.errors import ClusterError, Unavailable, Unimplemented
from swarmpy.model.objects import Node
from swarmpy.model.streams import volumes as vs
from swarmpy.ports import MAX_CHUNK_BYTES, Stream
from swarmpy.streams.calls import OpenStream, open_call
from swarmpy.streams.tunnel import running

MAX_LIST_BYTES = 16 << 20
"""Maximum encoded size of one node's listing, which is enough for some 50,000 volumes."""
MAX_PRECOPIES = 3
SHORT_PASS_SECONDS = 5.0
"""A precopy is repeated to catch up with what changed during the last one, unless that was short."""

Progress = Callable[[int], None]
"""Receives the bytes processed so far in the current pass."""


class VolumeCopy(Protocol):
    """A copy of a volume in progress. Call the methods in this order; `precopy` is optional."""

    fallback: str
    """Why the whole volume is copied in `finish`, or "" if the copy is incremental."""

    async def precopy(self) -> None:
        """Copy what can be copied while the tasks run. Files may change or vanish meanwhile."""

    async def finish(self) -> None:
        """Copy the rest, verify it and flush it to disk. Fails if a running container uses the source."""

    async def commit(self) -> None:
        """Make the copy the content of the target's volume, atomically."""


async def find_volumes(
    open_stream: OpenStream, node: Node, name: str = "", *, sizes: bool = False, survey: tuple[str, ...] = ()
) -> list[vs.LocalVolume]:
    """Return the node's volume `name`, or all of its volumes. See `ListParams` for `survey`."""
    params = vs.ListParams(name=name, sizes=sizes, survey=survey)
    volumes = []
    size = 0
    try:
        async with open_call(open_stream, node, vs.LIST, params) as stream:
            while not (reply := await stream.reply()).end:
                if (volume := reply.volume) is None:
                    raise msgspec.ValidationError("a message has no volume")
                if name not in ("", volume.name):  # a move would write to that name on another node
                    raise msgspec.ValidationError(f"it names another volume than {name}")
                size += len(msgspec.msgpack.encode(volume))
                if size > MAX_LIST_BYTES:
                    raise Unavailable(f"node {node.hostname} has too many volumes to list: remove some there")
                volumes.append(volume)
    except TimeoutError:
        raise Unavailable(
            f"node {node.hostname} did not list its volumes in time: check its Engine"
        ) from None
    except msgspec.ValidationError as error:
        raise Unavailable(f"node {node.hostname} sent a malformed list of volumes: {error}") from None
    return volumes


@asynccontextmanager
async def open_copy(
    open_stream: OpenStream,
    source: Node,
    target: Node,
    volume: vs.LocalVolume,
    *,
    overwrite: bool,
    progress: Progress,
) -> AsyncIterator[VolumeCopy]:
    """Begin a copy of the source's `volume`. Leaving the block without a commit changes nothing.

    Entering makes the target's checks: it needs room for `volume.size`, and raises AlreadyExists if it has
    such a volume that is not empty, unless `overwrite` is set. Then that volume is the starting point.
    """
    vs.check_access(volume)
    params = vs.ImportParams(
        name=volume.name,
        overwrite=overwrite,
        labels=volume.labels,
        options=volume.options,
        size=volume.size or 0,
    )
    async with AsyncExitStack() as stack:
        try:
            sender = await stack.enter_async_context(
                _open_ready(open_stream, source, vs.SEND, vs.VolumeParams(name=volume.name))
            )
            receiver = await stack.enter_async_context(_open_ready(open_stream, target, vs.RECEIVE, params))
        except Unimplemented as error:
            fallback = error.message
        else:
            yield _IncrementalCopy(sender, receiver, progress)
            return
    async with open_import(open_stream, target, params) as staged:
        yield _FullCopy(open_stream, source, volume.name, staged, progress, fallback=fallback)


@asynccontextmanager
async def _open_ready[Q: msgspec.Struct](
    open_stream: OpenStream, node: Node, call: NodeCall[Q, Any], params: Q
) -> AsyncIterator[Stream]:
    async with open_call(open_stream, node, call, params) as stream:
        await expect(stream, "ready")
        yield stream


class Import:
    """An `IMPORT` stream whose node is ready for the archive."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._checksum = vs.Checksum()

    async def write(self, data: bytes) -> None:
        """Send the next part of the archive."""
        self._checksum.update(data)
        for start in range(0, len(data), MAX_CHUNK_BYTES):
            await self._stream.send({"data": data[start : start + MAX_CHUNK_BYTES]})

    async def finish(self) -> Stream:
        """End the archive, and return the stream to `commit` once the node has verified and flushed it."""
        await self._stream.send({"end": msgspec.to_builtins(self._checksum)})
        await expect(self._stream, "staged")
        return self._stream

    async def commit(self) -> None:
        """Make the archive's files the content of the volume."""
        await commit(self._stream)


async def commit(stream: Stream) -> None:
    """Have the node make the files that it has staged the content of the volume."""
    await stream.send({"commit": True})
    await expect(stream, "end")


@asynccontextmanager
async def open_import(open_stream: OpenStream, node: Node, params: vs.ImportParams) -> AsyncIterator[Import]:
    """Begin an import, once the node has made its checks."""
    async with _open_ready(open_stream, node, vs.IMPORT, params) as stream:
        yield Import(stream)


async def read_archive(
    open_stream: OpenStream,
    node: Node,
    params: vs.VolumeParams,
    write: Callable[[bytes], Awaitable[None]],
    progress: Progress,
) -> None:
    """Pass a volume's tar archive to `write`, and verify the checksum that its node computed."""
    checksum = vs.Checksum()
    async with open_call(open_stream, node, vs.EXPORT, params) as stream:
        while True:
            message = await stream.recv()
            data = message.get("data")
            if not isinstance(data, bytes):
                break
            checksum.update(data)
            await write(data)
            progress(checksum.size)
    with suppress(msgspec.ValidationError):
        if vs.EXPORT.decode_reply(message).end == checksum:
            return
    raise Unavailable(f"the archive from node {node.hostname} was corrupted in transit: try again")


async def expect(stream: Stream, key: str) -> None:
    """Receive the next message, which must have `key`."""
    while "bytes" in (message := await stream.recv()):  # a late progress report
        pass
    if key not in message:
        raise Unavailable(f"the node sent an unexpected message instead of {key!r}: check its version")


async def copy_ahead(run: Callable[[vs.Pass], Awaitable[None]]) -> None:
    """Run passes over a volume that is in use, until one is short or there have been enough."""
    clock = asyncio.get_running_loop().time
    for _ in range(MAX_PRECOPIES):
        started = clock()
        await run(vs.Pass.PRECOPY)
        if clock() - started < SHORT_PASS_SECONDS:
            break


class _IncrementalCopy:
    """Implements `VolumeCopy` by relaying passes between a `SEND` and a `RECEIVE` stream."""

    fallback = ""

    def __init__(self, sender: Stream, receiver: Stream, progress: Progress) -> None:
        self._sender = sender
        self._receiver = receiver
        self._progress = progress

    async def precopy(self) -> None:
        await copy_ahead(self._run)

    async def finish(self) -> None:
        await self._run(vs.Pass.DIFFERENCE)
        await self._run(vs.Pass.VERIFY)
        await expect(self._receiver, "staged")

    async def commit(self) -> None:
        await commit(self._receiver)

    async def _run(self, kind: vs.Pass) -> None:
        ends = (self._sender, self._receiver)
        for stream in ends:
            await stream.send({"pass": kind.value})
        async with running(self._relay(*ends), self._relay(*reversed(ends))) as relays:
            await asyncio.gather(*relays)
        errors = []
        for stream in ends:  # one end's failure fails the other too, and either may have the cause
            try:
                await expect(stream, "passed")
            except ClusterError as error:
                errors.append(error)
        if errors:
            raise type(errors[0])("; ".join(error.message for error in errors))

    async def _relay(self, origin: Stream, destination: Stream) -> None:
        data = None
        while data != b"":
            message = await origin.recv()
            data = message.get("data")
            size = message.get("bytes")
            if isinstance(data, bytes):
                await destination.send({"data": data})
            elif isinstance(size, int):
                self._progress(size)
            else:
                raise Unavailable("a node sent an unexpected message during the copy: check its version")


class _FullCopy:
    """Implements `VolumeCopy` with one tar archive, which is sent after the tasks have stopped."""

    def __init__(
        self,
        open_stream: OpenStream,
        source: Node,
        name: str,
        staged: Import,
        progress: Progress,
        *,
        fallback: str,
    ) -> None:
        self._open_stream = open_stream
        self._source = source
        self._name = name
        self._staged = staged
        self._progress = progress
        self.fallback = fallback

    async def precopy(self) -> None:
        pass

    async def finish(self) -> None:
        params = vs.VolumeParams(name=self._name, idle=True)
        await read_archive(self._open_stream, self._source, params, self._staged.write, self._progress)
        await self._staged.finish()

    async def commit(self) -> None:
        await self._staged.commit()
