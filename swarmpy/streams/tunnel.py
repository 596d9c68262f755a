"""Copies bytes between a socket and a stream (model/streams/task_access.py), for agents and managers.

It uses plain sockets because an asyncio transport that fails to write also drops what it has not read yet,
such as the output of a command that exits without reading its input.
"""

import asyncio
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager, suppress
from socket import SHUT_WR, socket
from typing import Any

from swarmpy.model.errors import Unavailable
from swarmpy.ports import MAX_CHUNK_BYTES, Stream


async def receive_chunks(stream: Stream) -> AsyncIterator[bytes]:
    """Yield the bytes that the other end sends, until it closes its direction."""
    while not (message := await stream.recv()).get("eof"):
        data = message.get("data", b"")
        if not isinstance(data, bytes):
            raise Unavailable("received a malformed stream message: check the versions of the nodes")
        if data:
            yield data


async def send_chunks(stream: Stream, chunks: AsyncIterator[bytes]) -> None:
    """Send `chunks`, which may have any size, and then close this direction."""
    async for chunk in chunks:
        for start in range(0, len(chunk), MAX_CHUNK_BYTES):
            await stream.send({"data": chunk[start : start + MAX_CHUNK_BYTES]})
    await stream.send({"eof": True})


async def socket_to_stream(sock: socket, stream: Stream) -> None:
    """Send what the socket receives, until its peer closes or resets it."""

    async def read() -> AsyncIterator[bytes]:
        with suppress(OSError):
            while data := await asyncio.get_running_loop().sock_recv(sock, MAX_CHUNK_BYTES):
                yield data

    await send_chunks(stream, read())


async def stream_to_socket(stream: Stream, sock: socket) -> bool:
    """Write what the stream receives, and then half-close. Returns False if the socket's peer has gone."""
    async for data in receive_chunks(stream):
        try:
            await asyncio.get_running_loop().sock_sendall(sock, data)
        except OSError:
            return False
    with suppress(OSError):
        sock.shutdown(SHUT_WR)
    return True


@asynccontextmanager
async def running(*work: Coroutine[Any, Any, Any]) -> AsyncIterator[list[asyncio.Task[Any]]]:
    """Run coroutines as tasks during the block. Errors that the block does not retrieve are discarded."""
    tasks = [asyncio.create_task(item) for item in work]
    try:
        yield tasks
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def race(*work: Coroutine[Any, Any, None]) -> None:
    """Run coroutines until one of them returns or raises, and cancel the others."""
    async with running(*work) as tasks:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        next(task for task in tasks if task in done).result()
