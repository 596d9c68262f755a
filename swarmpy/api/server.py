"""The API server on the node's unix socket: wiring of the front door, the endpoints and their context.

What does not belong here: any endpoint, any decision about requests (proxy/passthrough.py).
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from functools import partial
from pathlib import Path

from aiohttp import web

from swarmpy.api.context import Route, Site
from swarmpy.api.errors import ClientsFaults, refusals
from swarmpy.api.proxy.containers import Containers
from swarmpy.api.proxy.engine_client import EngineClient
from swarmpy.api.proxy.passthrough import LINGER_SECONDS, MAX_HEAD, FrontDoor
from swarmpy.api.proxy.read_only import ReadOnlyApi
from swarmpy.api.request import MAX_BODY
from swarmpy.api.resources.events import Events, SwarmEvents
from swarmpy.api.resources.extensions import Own
from swarmpy.api.resources.info import Info
from swarmpy.api.resources.logs import Logs
from swarmpy.api.resources.networks import Networks
from swarmpy.api.resources.nodes import Nodes
from swarmpy.api.resources.progress import Progress
from swarmpy.api.resources.secrets_configs import Files
from swarmpy.api.resources.services import Services
from swarmpy.api.resources.stacks import Stacks
from swarmpy.api.resources.swarm import Swarm
from swarmpy.api.resources.system import System, versioned
from swarmpy.api.resources.tasks import Tasks
from swarmpy.api.routes import Request, Routes
from swarmpy.plan.agent.tasks.api_socket import CLUSTER
from swarmpy.ports import Clock, Entropy, LocalNode

log = logging.getLogger("swarmpy.api")

SOCKET_MODE = 0o660
STOP_SECONDS = 2.0
PROBE_SECONDS = 0.5


class AddressInUseError(OSError):
    """Another server answers on the socket."""


class _HangUp(asyncio.Protocol):
    """For connections that arrive while the daemon stops."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()


def engine_path(url: str) -> str:
    """The path in unix:///path. Raises ValueError for other addresses."""
    path = url.removeprefix("unix://")
    if not path.startswith("/"):
        raise ValueError(f"the Engine's address must be unix:///PATH, not {url!r}")
    return path


class ApiServer:
    """The node's API. `engine_url` is unix:///PATH of the Engine's socket."""

    def __init__(
        self,
        local: LocalNode,
        engine_url: str,
        *,
        entropy: Entropy,
        clock: Clock,
        state_dir: Path | None = None,
    ) -> None:
        self._engine = EngineClient(engine_path(engine_url))
        self._events = SwarmEvents()
        self._site = Site(local, self._engine, clock, entropy, self._events.watch, state_dir)
        self._http: web.Server | None = None
        self._read_only: web.Server | None = None
        self._door: FrontDoor | None = None
        self._server: asyncio.AbstractServer | None = None
        self._path: Path | None = None

    async def start(self, socket_path: str | Path, *, group: int | None = None) -> None:
        """Listen on the socket (mode 0660, owned by `group` if given), replacing one that nobody serves.

        Raises AddressInUseError where another server answers there, OSError where it cannot listen.
        """
        path = Path(socket_path)
        _clear(path)
        loop = asyncio.get_running_loop()
        self.routes = Routes(self._routes())
        http = web.Server(
            partial(refusals, handler=self.routes.serve),
            request_factory=partial(Request, loop=loop, client_max_size=MAX_BODY),
            handler_cancellation=True,
            access_log=None,
            logger=ClientsFaults(log),
            auto_decompress=False,  # as Docker: a compressed body is no JSON
            max_line_size=MAX_HEAD,  # the front door bounds the head as a whole
            max_field_size=MAX_HEAD,
            lingering_time=LINGER_SECONDS,
            keepalive_timeout=0,  # a connection carries one request, which is there
            tcp_keepalive=False,
        )
        self._read_only = web.Server(
            partial(refusals, handler=ReadOnlyApi(self._site, self.routes).serve),
            request_factory=partial(Request, loop=loop),
            handler_cancellation=True,
            access_log=None,
            logger=ClientsFaults(log),
            auto_decompress=False,
        )
        door = FrontDoor(self._engine.path, http)
        self._server = await loop.create_unix_server(door, sock=_listen(path, group))
        self._http, self._door, self._path = http, door, path
        if self._site.local.control is not None:
            self._events.watch(self._site.local.control)

    def accept(self, access: str) -> asyncio.BaseProtocol:
        """The protocol for a connection to a task's socket. Unless `access` is "cluster", it is read-only."""
        serve = self._door if access == CLUSTER else self._read_only
        return serve() if serve is not None else _HangUp()

    async def stop(self) -> None:
        """Stop listening, end all streams and tunnels, and remove the socket. Idempotent."""
        if self._server is not None:
            self._server.close()
            self._server = None
        if self._path is not None:
            self._path.unlink(missing_ok=True)
            self._path = None
        await self._events.close()
        if self._door is not None:
            await self._door.close()
            self._door = None
        if (read_only := self._read_only) is not None:
            self._read_only = None
            await read_only.shutdown(STOP_SECONDS)
        if self._http is not None:
            await self._http.shutdown(STOP_SECONDS)
            self._http = None
        await self._engine.close()

    def _routes(self) -> list[Route]:
        site = self._site
        handlers = (
            Swarm(site), Nodes(site), Services(site), Networks(site), Containers(site), Tasks(site),
            Files(site, "secret"), Files(site, "config"), Stacks(site), Progress(site), Info(site),
            System(site), Logs(site), Own(site),
        )  # fmt: skip
        routes = [route for one in handlers for route in one.routes()]
        routes += Events(self._site, self._events).routes()
        return [(method, path, versioned(self._site, handler)) for method, path, handler in routes]


def _clear(path: Path) -> None:
    """Make way for our socket: remove one that nobody serves, refuse where somebody does."""
    if not path.exists():
        return
    if not path.is_socket():
        raise AddressInUseError(f"{path} exists and is not a socket: remove it, or choose another path")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(PROBE_SECONDS)
        try:
            probe.connect(str(path))
        except OSError:
            path.unlink(missing_ok=True)
            return
    raise AddressInUseError(f"another server answers on {path}: stop it, or choose another path")


def _listen(path: Path, group: int | None) -> socket.socket:
    """A listening socket of which nobody outside owner and group ever had a chance to take hold."""
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    before = os.umask(0o777 & ~SOCKET_MODE)
    try:
        listener.bind(str(path))
        if group is not None:
            os.chown(path, -1, group)
    except OSError:
        listener.close()
        raise
    finally:
        os.umask(before)
    listener.listen(512)
    listener.setblocking(False)
    return listener
