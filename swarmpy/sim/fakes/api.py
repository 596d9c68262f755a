"""A daemon's real API handlers, behind connections in memory. The Engine's own API is not served."""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Any, override

from aiohttp import web

from swarmpy.api.engine_client import EngineClient, EngineResponse, EngineUnavailableError
from swarmpy.api.errors import error_middleware
from swarmpy.api.request import MAX_BODY_BYTES
from swarmpy.api.router import Request, Router
from swarmpy.api.server import ApiServer
from swarmpy.model.audit import Caller
from swarmpy.model.objects import User
from swarmpy.node.feature import rules_of
from swarmpy.node.node import Node
from swarmpy.ports.audit import current_caller, current_user
from swarmpy.sim.fakes.dependencies import SimDependencies
from swarmpy.sim.fakes.environment import SimMachine

LATENCY = 0.002
"""Seconds that a connection takes to open."""
DEATH_INTERVAL = 0.5
"""Seconds within which a client notices that the daemon has died."""
_ENGINE_REPLIES = {"/_ping": b"OK", "/version": b"{}", "/info": b"{}", "/networks": b"[]"}


class _Engine(EngineClient):
    """An Engine that is up, and has no networks of its own."""

    @override
    async def request(self, method: str, path: str, **_: Any) -> EngineResponse:
        body = _ENGINE_REPLIES.get(path.partition("?")[0])
        if body is None:
            raise EngineUnavailableError(f"{method} {path} is not simulated")
        return EngineResponse(200, {}, body)


class SimApi(ApiServer):
    """The API of the process that runs on `machine`."""

    def __init__(self, machine: SimMachine, node: Node, dependencies: SimDependencies) -> None:
        features = dependencies.features
        super().__init__(
            node,
            "unix:///simulated",
            entropy=dependencies.entropy,
            clock=dependencies.clock,
            volumes=dependencies.volumes,
            rules=lambda: rules_of(features),
            handlers=[feature.api_handlers for feature in features],
            listeners=[feature.api_listener for feature in features],
        )
        assert machine.process is not None
        self.process = machine.process
        self._loop = machine.sim.loop
        self._context.engine = _Engine("/simulated")
        self.routes = Router([], self._routes, self._cluster_routes, self._feature_routes)

    async def connect(self, user: User | None, pid: int) -> Connection:
        """Open a connection for `user`, who counts as authenticated, or else for root on the socket."""
        await asyncio.sleep(LATENCY)
        server = web.Server(
            partial(self._serve, user, pid),
            request_factory=partial(Request, loop=self._loop, client_max_size=MAX_BODY_BYTES),
            handler_cancellation=True,
            access_log=None,
            auto_decompress=False,
            tcp_keepalive=False,
        )
        return Connection(self, server())

    async def _serve(self, user: User | None, pid: int, request: Any) -> web.StreamResponse:
        """Run the handler in the daemon's process. aiohttp's own tasks stay outside, and outlive a kill."""

        async def handle() -> web.StreamResponse:
            node = self._context.local.view().node_id
            caller = Caller(node=node, uid=0, user="root", pid=pid)
            if user is not None:
                caller = Caller(node=node, user=user.name, user_id=user.id, address=f"192.0.2.1:{pid}")
            current_user.set(user)
            current_caller.set(caller)
            return await error_middleware(request, handler=self.routes.serve)

        task = self._loop.spawn(self.process, handle())
        try:
            await asyncio.wait([task])
        finally:
            task.cancel()
        return task.result()


class Connection(asyncio.Transport):
    """A connection to the API: the server's transport, and the client's end."""

    def __init__(self, api: SimApi, protocol: asyncio.Protocol) -> None:
        super().__init__()
        self._process = api.process
        self._protocol = protocol
        self._received = b""
        self._changed = asyncio.Event()
        self._is_closed = False
        protocol.connection_made(self)

    def send(self, data: bytes) -> None:
        """Give the server a part of the request."""
        if not self._is_closed:
            self._protocol.data_received(data)

    async def receive(self, size: int) -> bytes:
        """Return the next part of the response, or b"" at its end."""
        while not self._received and not self._is_closed and self._process.alive:
            self._changed.clear()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._changed.wait(), DEATH_INTERVAL)
        data, self._received = self._received[:size], self._received[size:]
        return data

    @override
    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._received += bytes(data)
        self._changed.set()

    @override
    def is_closing(self) -> bool:
        return self._is_closed

    @override
    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._changed.set()
            asyncio.get_running_loop().call_soon(self._protocol.connection_lost, None)

    @override
    def abort(self) -> None:
        self.close()

    @override
    def pause_reading(self) -> None:
        """Do nothing: simulated requests are small."""

    @override
    def resume_reading(self) -> None:
        """Do nothing."""
