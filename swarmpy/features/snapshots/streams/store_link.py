"""A manager's `STORE` streams to the nodes, and the framing of content that both ends use."""

import asyncio
from collections import defaultdict
from collections.abc import Iterable
from contextlib import AsyncExitStack
from typing import Any

import msgspec

from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.model import decoding
from swarmpy.model.calls import Empty
from swarmpy.model.errors import ClusterError, InvalidArgument
from swarmpy.model.objects import Node
from swarmpy.model.streams.snapshot_store import MAX_FILE_BYTES, STORE, Request
from swarmpy.ports import MAX_CHUNK_BYTES, Body, RemoteError, Stream
from swarmpy.streams.calls import OpenStream
from swarmpy.streams.fan_out import MAX_ERROR_LENGTH

TIMEOUT = 45.0
"""Seconds for a request, and as many again for each `SLOW_BYTES` of content."""
SLOW_BYTES = 4 << 20


async def send_content(stream: Stream, content: bytes) -> None:
    """Send content in chunks."""
    for start in range(0, len(content), MAX_CHUNK_BYTES):
        await stream.send({"data": content[start : start + MAX_CHUNK_BYTES]})
    await stream.send({"end": True})


async def receive_content(stream: Stream, message: Body) -> bytes:
    """Return the content that begins with `message`. Raises ClusterError or ValidationError."""
    content = bytearray()
    while "end" not in message:
        content += decoding.convert(message.get("data"), bytes)
        if len(content) > MAX_FILE_BYTES:
            raise InvalidArgument(f"a file has over {MAX_FILE_BYTES >> 20} MiB: configure a repository")
        message = await stream.recv()
    return bytes(content)


class Links:
    """One stream to each node, opened at its first request and closed with `streams`.

    A node whose stream has failed is not asked again, so that its timeout is waited for only once.
    """

    def __init__(self, open_stream: OpenStream, streams: AsyncExitStack) -> None:
        self._open_stream = open_stream
        self._exit = streams
        self._streams: dict[str, Stream] = {}
        self._turns = defaultdict[str, asyncio.Lock](asyncio.Lock)
        self._failures: dict[str, str] = {}

    async def ask(self, node: Node, request: Request, content: bytes = b"") -> bytes | None:
        """Return the answer, or None if the file is missing. Raises ResticError."""
        async with self._turns[node.id]:
            if node.id not in self._failures:
                try:
                    return await self._exchange(node, request, content)
                except (ClusterError, RemoteError, msgspec.ValidationError, TimeoutError) as error:
                    self._failures[node.id] = str(error)[:MAX_ERROR_LENGTH] or "it did not answer in time"
        raise ResticError(f"cannot reach the snapshots on node {node.hostname}: {self._failures[node.id]}")

    async def ask_all(
        self, nodes: Iterable[Node], request: Request, content: bytes = b"", *, kind: Any = None
    ) -> tuple[dict[str, Any], list[str]]:
        """Return the answers by node ID, decoded as `kind` if that is given, and the other nodes' errors."""
        answers: dict[str, Any] = {}
        errors = []

        async def ask(node: Node) -> None:
            try:
                answer = await self.ask(node, request, content)
                answers[node.id] = decoding.from_json(answer or b"", kind) if kind else answer
            except ResticError as error:
                errors.append(str(error))
            except msgspec.MsgspecError, UnicodeDecodeError:
                errors.append(f"node {node.hostname} sent a malformed reply")

        await asyncio.gather(*map(ask, nodes))
        return dict(sorted(answers.items())), sorted(errors)

    async def _exchange(self, node: Node, request: Request, content: bytes) -> bytes | None:
        stream = self._streams.pop(node.id, None)  # one that is interrupted is of no further use
        async with asyncio.timeout(TIMEOUT * (1 + len(content) / SLOW_BYTES)):
            if stream is None:
                opening = self._open_stream(node, STORE.kind, STORE.encode_request(Empty()))
                stream = await self._exit.enter_async_context(opening)
            await stream.send(msgspec.to_builtins(request))
            await send_content(stream, content)
            message = await stream.recv()
        answer = None
        if "missing" not in message and "failed" not in message:
            async with asyncio.timeout(TIMEOUT * MAX_FILE_BYTES / SLOW_BYTES):
                answer = await receive_content(stream, message)
        self._streams[node.id] = stream
        if "failed" in message:
            reason = str(message["failed"])[:MAX_ERROR_LENGTH]
            raise ResticError(f"node {node.hostname} cannot {request.action} snapshot files: {reason}")
        return answer
