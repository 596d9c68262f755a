"""Both ends of a `NodeCall`: a manager opens it or asks for its reply, and an agent has a handler for it."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any, NamedTuple

import msgspec

from swarmpy.model.calls import NodeCall
from swarmpy.model.objects import Node
from swarmpy.ports import Body, Channel, Stream, StreamHandler

OpenStream = Callable[[Node, str, Body], AbstractAsyncContextManager[Stream]]
"""`ControlPlane.open_stream`."""


class Exchange[R: msgspec.Struct]:
    """The manager's end of a call in progress. Implements `Stream`."""

    def __init__(self, call: NodeCall[Any, R], stream: Stream, deadline: asyncio.Timeout) -> None:
        self._call = call
        self._stream = stream
        self._deadline = deadline

    async def reply(self) -> R:
        """Receive the next message as a reply. Raises ValidationError if it is none."""
        return self._call.decode_reply(await self.recv())

    def extend(self, seconds: float | None = None) -> None:
        """Let the call go on for `seconds` from now, or else for its timeout once more."""
        seconds = seconds or self._call.timeout
        if seconds is not None:
            self._deadline.reschedule(asyncio.get_running_loop().time() + seconds)

    async def send(self, body: Body) -> None:
        """Send one message, waiting under backpressure."""
        await self._stream.send(body)

    async def recv(self) -> Body:
        """Receive the next message."""
        return await self._stream.recv()


@asynccontextmanager
async def open_call[Q: msgspec.Struct, R: msgspec.Struct](
    open_stream: OpenStream, node: Node, call: NodeCall[Q, R], request: Q
) -> AsyncIterator[Exchange[R]]:
    """Keep a call open for the duration of the block. Raises ClusterError and TimeoutError."""
    async with (
        asyncio.timeout(call.timeout) as deadline,
        open_stream(node, call.kind, call.encode_request(request)) as stream,
    ):
        yield Exchange(call, stream, deadline)


async def call_node[Q: msgspec.Struct, R: msgspec.Struct](
    open_stream: OpenStream, node: Node, call: NodeCall[Q, R], request: Q
) -> R:
    """Return the node's one reply. Raises what `fan_out.ask_each` handles."""
    async with open_call(open_stream, node, call, request) as exchange:
        return await exchange.reply()


class Handler(NamedTuple):
    """The agent's end of the calls of one kind."""

    kind: str
    serve: StreamHandler


def handle[Q: msgspec.Struct](
    call: NodeCall[Q, Any], run: Callable[[Channel, Q], Awaitable[None]]
) -> Handler:
    """Return a handler that gives `run` the channel and the request."""

    async def serve(channel: Channel, body: Body) -> None:
        await run(channel, call.decode_request(body))

    return Handler(call.kind, serve)


def answer[Q: msgspec.Struct, R: msgspec.Struct](
    call: NodeCall[Q, R], find: Callable[[Q], Awaitable[R]]
) -> Handler:
    """Return a handler that sends the result of `find` as the one reply."""

    async def run(channel: Channel, request: Q) -> None:
        await channel.send(call.encode_reply(await find(request)))

    return handle(call, run)
