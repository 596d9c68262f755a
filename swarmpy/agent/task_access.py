"""Stream handlers for exec, logs, file copies and port forwarding in tasks (model/streams/task_access.py).

A manager names an operation, never an Engine path, and only containers of this node's tasks are served.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import ExitStack, asynccontextmanager
from socket import socket

import msgspec

from swarmpy.agent.tasks.hooks import TaskHooks
from swarmpy.model.calls import NodeCall
from swarmpy.model.errors import FailedPrecondition, InvalidArgument, NotFound, PermissionDenied, Unavailable
from swarmpy.model.streams import task_access as ts
from swarmpy.plan.agent.tasks.container import CLUSTER_LABEL, NODE_LABEL, TASK_LABEL
from swarmpy.ports import (
    Body,
    Channel,
    Engine,
    EngineError,
    EngineUnavailableError,
    TaskMounts,
)
from swarmpy.ports.task_access import TaskAccess
from swarmpy.streams import tunnel
from swarmpy.streams.calls import Handler

KEEPALIVE_INTERVAL = 2.0
"""Seconds between empty messages on a stream. They let a handler that is not reading notice that the stream
has closed.
"""
THAW_POLLS, THAW_INTERVAL = 75, 0.2
"""How long an exec waits for a paused container: 15 s, which outlasts a snapshot's longest freeze."""

_OPERATIONS: dict[ts.Operation, tuple[str, str]] = {
    "inspect": ("GET", "/containers/{container}/json"),
    "exec.create": ("POST", "/containers/{container}/exec"),
    "exec.start": ("POST", "/exec/{exec_id}/start"),
    "exec.resize": ("POST", "/exec/{exec_id}/resize"),
    "exec.inspect": ("GET", "/exec/{exec_id}/json"),
    "archive.stat": ("HEAD", "/containers/{container}/archive"),
    "archive.get": ("GET", "/containers/{container}/archive"),
    "archive.put": ("PUT", "/containers/{container}/archive"),
    "logs": ("GET", "/containers/{container}/logs"),
    "top": ("GET", "/containers/{container}/top"),
    "stats": ("GET", "/containers/{container}/stats"),
    "changes": ("GET", "/containers/{container}/changes"),
    "export": ("GET", "/containers/{container}/export"),
}


class TaskStreams:
    """Serves the task streams of one node."""

    def __init__(
        self,
        access: TaskAccess,
        engine: Engine,
        mounts: TaskMounts,
        cluster_id: str,
        node_id: str,
        *,
        hooks: Sequence[TaskHooks] = (),
    ) -> None:
        self._hooks = hooks
        self._access = access
        self._engine = engine
        self._mounts = mounts
        self._own_labels = {CLUSTER_LABEL: cluster_id, NODE_LABEL: node_id}

    def handlers(self) -> list[Handler]:
        """Return the handlers of the calls that it serves."""
        return [
            self._guarded(ts.REQUEST, self._request),
            self._guarded(ts.READ, self._request),
            self._guarded(ts.EXEC, self._exec),
            self._guarded(ts.CONNECT, self._connect),
        ]

    def _guarded[P: (ts.RequestParams, ts.ExecParams, ts.ConnectParams)](
        self, call: NodeCall[P, ts.Reply], handler: Callable[[Channel, P], Awaitable[None]]
    ) -> Handler:
        """Wrap a handler with the checks of its peer and its target, and convert its errors."""

        async def serve(channel: Channel, body: Body) -> None:
            if channel.peer.role != "manager":
                raise PermissionDenied("only a manager may reach into a task")
            try:
                params = call.decode_request(body)
                await self._check(params.target)
                await tunnel.race(keep_alive(channel), run(channel, params))
            except msgspec.ValidationError as error:
                raise InvalidArgument(f"malformed request: {error}") from None
            except EngineUnavailableError as error:
                raise Unavailable(str(error)) from None
            except EngineError as error:
                error_type = NotFound if error.missing else FailedPrecondition
                raise error_type(str(error)) from None

        async def run(channel: Channel, params: P) -> None:
            await handler(channel, params)
            while True:  # the manager closes first: closing here would discard output that is not sent yet
                await channel.recv()

        return Handler(call.kind, serve)

    async def _check(self, target: ts.Target) -> None:
        container = await self._engine.inspect(target.container)
        if container.task_id != target.task or not container.labels.items() >= self._own_labels.items():
            raise PermissionDenied(f"container {target.container[:12]} does not belong to task {target.task}")
        if target.exec_id and await self._access.container_of_exec(target.exec_id) != container.id:
            raise PermissionDenied(f"the exec instance does not belong to task {target.task}")

    async def _await_thaw(self, target: ts.Target) -> None:
        """Wait while a snapshot has paused the container, since the Engine would refuse an exec."""
        for _ in range(THAW_POLLS):
            if (await self._engine.inspect(target.container)).state != "paused":
                return
            await asyncio.sleep(THAW_INTERVAL)

    async def _request(self, channel: Channel, params: ts.RequestParams) -> None:
        if params.operation in ("exec.create", "exec.start"):
            await self._await_thaw(params.target)
        method, pattern = _OPERATIONS[params.operation]
        path = pattern.format(container=params.target.container, exec_id=params.target.exec_id)
        body = tunnel.receive_chunks(channel) if method in ("POST", "PUT") else None
        async with (
            self._placeholders(params),
            self._access.request(method, path, params.query, body) as (reply, chunks),
        ):
            await channel.send(msgspec.to_builtins(reply))
            await tunnel.send_chunks(channel, chunks)

    @asynccontextmanager
    async def _placeholders(self, params: ts.RequestParams) -> AsyncIterator[None]:
        """Provide placeholders for the bind sources that were deleted when the task ended.

        They are needed to copy files to or from a stopped container, because the Engine mounts all of its
        bind sources to do that.
        """
        with ExitStack() as stack:
            target = params.target
            is_copy = params.operation.startswith("archive.")
            if is_copy and (sources := await self._access.stopped_bind_sources(target.container)):
                first_task_id = (await self._engine.inspect(target.container)).labels[TASK_LABEL]
                try:
                    stack.enter_context(self._mounts.placeholders(first_task_id, sources))
                except OSError as error:
                    raise FailedPrecondition(f"cannot set up the stopped task's mounts: {error}") from None
            yield

    async def _exec(self, channel: Channel, params: ts.ExecParams) -> None:
        await self._await_thaw(params.target)
        with await self._access.start_exec(params.target.exec_id, params.options) as sock:
            await _relay(channel, sock, await_input=False)

    async def _connect(self, channel: Channel, params: ts.ConnectParams) -> None:
        for hook in self._hooks:
            hook.port_forwarded(params.target.task)
        with await self._access.connect(params.target.container, params.port) as sock:
            await _relay(channel, sock, await_input=True)


async def _relay(channel: Channel, sock: socket, *, await_input: bool) -> None:
    """Copy in both directions until the socket's output ends, and with `await_input` also its input."""
    await channel.send(msgspec.to_builtins(ts.Reply()))
    async with tunnel.running(tunnel.stream_to_socket(channel, sock)) as (incoming,):
        await tunnel.socket_to_stream(sock, channel)
        if await_input:
            await incoming
    await channel.send({"end": True})


async def keep_alive(channel: Channel) -> None:
    """Raise TransportError once the channel has closed."""
    while True:
        await asyncio.sleep(KEEPALIVE_INTERVAL)
        await channel.send({})
