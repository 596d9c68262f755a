"""The `Consoles` port over the Engine's socket."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from socket import socket
from urllib.parse import urlencode

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.adapters.docker.task_access import EngineTaskAccess
from swarmpy.features.oneoff.port import Relay
from swarmpy.ports import MAX_CHUNK_BYTES, Stream
from swarmpy.streams import tunnel

MAX_BUFFER = 32 << 20
"""Bytes of output that are read ahead at most. The Engine holds about 1 MiB for each stream."""
EXIT_POLL_INTERVAL = 0.2
DETACH_KEYS = "ctrl-^,ctrl-@,ctrl-_,ctrl-],ctrl-@"
"""A sequence that nobody types. Detaching cannot be turned off, and the default swallows a shell's Ctrl-P."""


class EngineConsoles:
    """Implements `Consoles`."""

    def __init__(self, access: EngineTaskAccess, client: DockerClient) -> None:
        self._access = access
        self._client = client

    @asynccontextmanager
    async def attach(self, container_id: str) -> AsyncIterator[Relay]:
        """Connect to the container's standard streams for the block."""
        query = urlencode({"stream": 1, "stdin": 1, "stdout": 1, "stderr": 1, "detachKeys": DETACH_KEYS})
        with await self._access.upgrade(f"/containers/{container_id}/attach?{query}") as sock:
            yield partial(self._relay, container_id, sock)

    async def signal(self, container_id: str, name: str) -> None:
        """Send a signal to the container's main process."""
        await self._client.request("POST", f"/containers/{container_id}/kill", query={"signal": name})

    async def resize(self, container_id: str, rows: int, columns: int) -> None:
        """Set the size of the container's terminal."""
        size = {"h": str(rows), "w": str(columns)}
        await self._client.request("POST", f"/containers/{container_id}/resize", query=size)

    async def _relay(self, container_id: str, sock: socket, stream: Stream) -> None:
        async def find_pid() -> int:
            return int(
                (await self._client.request("GET", f"/containers/{container_id}/json"))["State"]["Pid"]
            )

        output = OutputBuffer(sock)
        async with tunnel.running(
            tunnel.stream_to_socket(stream, sock), output.fill(), output.watch(find_pid)
        ):
            await tunnel.send_chunks(stream, output.chunks())


class OutputBuffer:
    """Reads a command's output ahead of a slow client once the command has exited.

    The Engine discards what is still unread two seconds after the exit, and reports the exit only then. So
    this watches the process itself. While that lives, the client's pace holds it back.
    """

    def __init__(self, sock: socket) -> None:
        self._sock = sock
        self._data = bytearray()
        self._limit = MAX_BUFFER // 2  # until the process is found, it may have exited
        self._ended = False
        self._began = asyncio.Event()
        self._changed = asyncio.Condition()

    async def fill(self) -> None:
        """Read until the output ends."""
        while not self._ended:
            data = b""
            with suppress(OSError):  # a reset, if the command left input unread
                data = await asyncio.get_running_loop().sock_recv(self._sock, MAX_CHUNK_BYTES)
            self._began.set()
            async with self._changed:
                self._data += data
                self._ended = not data
                self._changed.notify_all()
                await self._changed.wait_for(lambda: len(self._data) < self._limit)

    async def watch(self, find_pid: Callable[[], Awaitable[int]]) -> None:
        """Keep the buffer small for as long as the process lives."""
        await self._began.wait()
        pid = await find_pid()
        self._limit = MAX_CHUNK_BYTES
        while _is_alive(pid):  # noqa: ASYNC110  pidfd_open needs Linux 5.3
            await asyncio.sleep(EXIT_POLL_INTERVAL)
        async with self._changed:
            self._limit = MAX_BUFFER
            self._changed.notify_all()

    async def chunks(self) -> AsyncIterator[bytes]:
        """Yield the output."""
        while self._data or not self._ended:
            async with self._changed:
                await self._changed.wait_for(lambda: self._data or self._ended)
                chunk = bytes(self._data[:MAX_CHUNK_BYTES])
                del self._data[:MAX_CHUNK_BYTES]
                self._changed.notify_all()
            yield chunk


def _is_alive(pid: int) -> bool:
    return Path(f"/proc/{pid}").exists()
