"""The manager's end of task streams (model/streams/task_access.py): relays requests and upgraded connections.

The manager writes every response head itself and limits what it buffers, because a worker is not trusted
with the client's connection.
"""

import asyncio
import os
import select
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any

import msgspec
from aiohttp import web

from swarmpy.model import decoding
from swarmpy.model.calls import NodeCall
from swarmpy.model.errors import Unavailable
from swarmpy.model.objects import Node, Task
from swarmpy.model.streams import task_access as ts
from swarmpy.ports import ControlPlane, Stream
from swarmpy.streams import tunnel
from swarmpy.streams.calls import open_call

MAX_REPLY_BYTES = 4 * 1024 * 1024
"""Maximum size of a response that is not an archive."""
HANGUP_INTERVAL = 1.0
"""Seconds between checks whether the client of an idle session has closed its connection."""


@dataclass(frozen=True, slots=True)
class RemoteTask:
    """A task's container, and possibly an exec instance in it. Methods raise `ClusterError`."""

    control: ControlPlane
    task: Task
    node: Node
    exec_id: str = ""

    @property
    def target(self) -> ts.Target:
        """The task and its container, as a stream's request names them."""
        return ts.Target(task=self.task.id, container=self.task.status.container_id, exec_id=self.exec_id)

    @asynccontextmanager
    async def request(
        self,
        operation: ts.Operation,
        query: dict[str, str],
        body: AsyncIterator[bytes],
        call: NodeCall[ts.RequestParams, ts.Reply] = ts.REQUEST,
    ) -> AsyncIterator[tuple[ts.Reply, AsyncIterator[bytes]]]:
        """Send a request to the node's Engine, and yield the response's head and body."""
        params = ts.RequestParams(target=self.target, operation=operation, query=query)
        async with (
            open_call(self.control.open_stream, self.node, call, params) as stream,
            tunnel.running(tunnel.send_chunks(stream, body)),  # the Engine may answer before it has read all
        ):
            yield await self._read_reply(call, stream), tunnel.receive_chunks(stream)

    @asynccontextmanager
    async def session[Q: msgspec.Struct](
        self, call: NodeCall[Q, ts.Reply], params: Q
    ) -> AsyncIterator[Stream]:
        """Yield a stream once the agent has connected its end."""
        async with open_call(self.control.open_stream, self.node, call, params) as stream:
            await self._read_reply(call, stream)
            yield stream

    async def read_body(self, chunks: AsyncIterator[bytes]) -> bytes:
        """Read a whole response body of at most `MAX_REPLY_BYTES`."""
        data = bytearray()
        async for chunk in chunks:
            data += chunk
            if len(data) > MAX_REPLY_BYTES:
                raise self._malformed(f"it exceeds {MAX_REPLY_BYTES} bytes")
        return bytes(data)

    def decode(self, data: bytes) -> dict[str, Any]:
        """Decode a response body that must be a JSON object."""
        try:
            return decoding.from_json(data, dict[str, Any])
        except (ValueError, RecursionError) as error:
            raise self._malformed(error) from None

    async def _read_reply[Q: msgspec.Struct](self, call: NodeCall[Q, ts.Reply], stream: Stream) -> ts.Reply:
        while not (message := await stream.recv()):
            continue
        try:
            return call.decode_reply(message)
        except msgspec.ValidationError as error:
            raise self._malformed(error) from None

    def _malformed(self, reason: object) -> Unavailable:
        return Unavailable(f"node {self.node.hostname} sent a malformed response: {reason}")


@asynccontextmanager
async def hijack(request: web.Request, headers: dict[str, str]) -> AsyncIterator[socket.socket]:
    """Answer as the Engine does for exec, and yield the client's socket, which is closed after the block.

    aiohttp would close the connection when the client half-closes it, so it stops reading here.
    """
    transport = request.transport
    if transport is None or transport.is_closing():
        raise ConnectionResetError("the client has disconnected")
    upgrade = "Upgrade" in request.headers
    lines = [
        "HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp" if upgrade else "HTTP/1.1 200 OK",
        *(f"{name}: {value}" for name, value in headers.items()),
    ]
    transport.pause_reading()
    try:
        with socket.socket(fileno=os.dup(transport.get_extra_info("socket").fileno())) as sock:
            sock.setblocking(False)
            await asyncio.get_running_loop().sock_sendall(sock, "\r\n".join([*lines, "", ""]).encode())
            yield sock
    finally:
        transport.abort()


async def splice(sock: socket.socket, stream: Stream) -> None:
    """Copy in both directions until the agent ends the session or the client has gone.

    Raises ClusterError if the stream is lost.
    """
    directions = tunnel.stream_to_socket(stream, sock), tunnel.socket_to_stream(sock, stream)
    async with tunnel.running(*directions) as (outgoing, _):
        while not (await asyncio.wait([outgoing], timeout=HANGUP_INTERVAL))[0]:
            if has_hung_up(sock):
                return
        if outgoing.result():
            with suppress(Unavailable):  # the client already has all output
                while not (await stream.recv()).get("end"):
                    continue


def has_hung_up(sock: socket.socket) -> bool:
    """Return whether the peer has closed a Unix socket. Reading cannot tell that from a half-close."""
    poller = select.poll()
    poller.register(sock, select.POLLHUP)
    return bool(poller.poll(0))
