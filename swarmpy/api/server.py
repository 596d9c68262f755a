"""The API server on the node's Unix socket: wires up the connection router, handlers and context."""

import asyncio
import logging
import os
import socket
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache, partial
from pathlib import Path

from aiohttp import web

from swarmpy.api.access.gate import with_permissions
from swarmpy.api.audit import with_audit
from swarmpy.api.context import ApiContext
from swarmpy.api.engine_client import EngineClient
from swarmpy.api.errors import ClientErrorLogAdapter, error_middleware
from swarmpy.api.handlers import HANDLERS
from swarmpy.api.listeners import Backend, Listener
from swarmpy.api.metrics.endpoint import MetricsApi
from swarmpy.api.proxy.passthrough import LINGER_TIMEOUT, MAX_HEAD_BYTES, ConnectionRouter
from swarmpy.api.proxy.read_only import ReadOnlyApi
from swarmpy.api.request import MAX_BODY_BYTES
from swarmpy.api.resources.events import EventHub, EventsApi
from swarmpy.api.resources.system import with_version_check
from swarmpy.api.router import Handlers, Request, Route, Router
from swarmpy.api.task_access.docker import RemoteContainers
from swarmpy.plan.api_socket import CLUSTER
from swarmpy.ports import Clock, Entropy, LocalNode, Volumes
lazy from swarmpy.api import cluster_handlers
lazy from swarmpy.plan.rules import RulesSource

log = logging.getLogger("swarmpy.api")

SOCKET_MODE = 0o660
SHUTDOWN_TIMEOUT = 2.0
PROBE_TIMEOUT = 0.5


class AddressInUseError(OSError):
    """Another server is listening on the socket."""


class _RejectConnection(asyncio.Protocol):
    """Closes connections that arrive during shutdown."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()


def engine_path(url: str) -> str:
    """Return the path of a unix:///path URL. Raises ValueError for other addresses."""
    path = url.removeprefix("unix://")
    if not path.startswith("/"):
        raise ValueError(f"the Engine address must be unix:///PATH, not {url!r}")
    return path


class ApiServer:
    """The node's API server. `engine_url` is the Engine's socket, as unix:///PATH.

    `handlers` and `listeners` create those of the features.
    """

    def __init__(  # noqa: PLR0913  keyword-only ports
        self,
        local: LocalNode,
        engine_url: str,
        *,
        entropy: Entropy,
        clock: Clock,
        rules: RulesSource,
        state_dir: Path | None = None,
        volumes: Volumes | None = None,
        handlers: Sequence[Callable[[ApiContext], Sequence[Handlers]]] = (),
        listeners: Sequence[Callable[[ApiContext, Backend], Listener | None]] = (),
    ) -> None:
        self._feature_handlers = handlers
        self._engine = EngineClient(engine_path(engine_url))
        self._events = EventHub()
        self._context = ApiContext(
            local,
            self._engine,
            clock,
            entropy,
            self._events.watch,
            cache(rules),
            state_dir,
            volumes=volumes,
        )
        self.metrics = MetricsApi(local, rules)
        self._remote = RemoteContainers(self._context)
        backend = Backend(lambda request: self.routes.serve(request), self._remote.claims)  # noqa: PLW0108  set by `start`
        self._listeners = [one for create in listeners if (one := create(self._context, backend))]
        self._http: web.Server | None = None
        self._read_only: web.Server | None = None
        self._connection_router: ConnectionRouter | None = None
        self._server: asyncio.AbstractServer | None = None
        self._path: Path | None = None

    async def start(self, socket_path: str | Path, *, group: int | None = None) -> None:
        """Listen on the socket (mode 0660, owned by `group` if given), replacing a stale one.

        Raises AddressInUseError if another server is listening there, or OSError if listening fails.
        """
        path = Path(socket_path)
        _remove_stale_socket(path)
        loop = asyncio.get_running_loop()
        routes = self._routes()
        remote = self._remote
        self.routes = Router(
            self._wrapped(remote.routes()) + routes + self._authorized(self.metrics.routes()),
            self._cluster_routes,
            self._feature_routes,
        )
        http = web.Server(
            partial(error_middleware, handler=self.routes.serve),
            request_factory=partial(Request, loop=loop, client_max_size=MAX_BODY_BYTES),
            handler_cancellation=True,
            access_log=None,
            logger=ClientErrorLogAdapter(log),
            auto_decompress=False,  # as in Docker, a compressed body is invalid JSON
            max_line_size=MAX_HEAD_BYTES,  # the connection router limits the total head size
            max_field_size=MAX_HEAD_BYTES,
            lingering_time=LINGER_TIMEOUT,
            keepalive_timeout=0,  # one request per connection, and it has already arrived
            tcp_keepalive=False,
        )
        self._read_only = web.Server(
            partial(
                error_middleware,
                handler=ReadOnlyApi(self._context, Router(routes, self._cluster_routes)).serve,
            ),
            request_factory=partial(Request, loop=loop),
            handler_cancellation=True,
            access_log=None,
            logger=ClientErrorLogAdapter(log),
            auto_decompress=False,
        )
        connection_router = ConnectionRouter(self._engine.path, http, remote.claims)
        self._server = await loop.create_unix_server(connection_router, sock=_listen(path, group))
        self._http = http
        self._connection_router = connection_router
        self._path = path
        self.watch_events()

    def watch_events(self) -> None:
        """On a manager, keep the cluster's events, so that `since` finds them, and run the listeners."""
        for listener in self._listeners:
            listener.follow()
        if self._context.local.control is not None:
            self._events.watch(self._context.local.control)

    def accept(self, access: str) -> asyncio.BaseProtocol:
        """Return the protocol for a connection to a task's socket. It is read-only unless `access` is
        "cluster".
        """
        serve = self._connection_router if access == CLUSTER else self._read_only
        return serve() if serve is not None else _RejectConnection()

    async def stop(self) -> None:
        """Stop listening, end all streams and tunnels, and remove the socket. Idempotent."""
        if self._server is not None:
            self._server.close()
            self._server = None
        if self._path is not None:
            self._path.unlink(missing_ok=True)
            self._path = None
        await self._events.close()
        for listener in self._listeners:
            await listener.stop()
        if self._connection_router is not None:
            await self._connection_router.close()
            self._connection_router = None
        if (read_only := self._read_only) is not None:
            self._read_only = None
            await read_only.shutdown(SHUTDOWN_TIMEOUT)
        if self._http is not None:
            await self._http.shutdown(SHUTDOWN_TIMEOUT)
            self._http = None
        await self._engine.close()

    def _routes(self) -> list[Route]:
        context = self._context
        handlers = [factory(context) for factory in HANDLERS]
        handlers.append(EventsApi(context, self._events))
        return self._wrapped([route for one in handlers for route in one.routes()])

    def _cluster_routes(self) -> list[Route]:
        handlers = [factory(self._context) for factory in cluster_handlers.HANDLERS]
        return self._wrapped([route for one in handlers for route in one.routes()])

    def _feature_routes(self) -> list[Route]:
        handlers = [one for create in self._feature_handlers for one in create(self._context)]
        return self._wrapped([route for one in handlers for route in one.routes()])

    def _wrapped(self, routes: list[Route]) -> list[Route]:
        return [self._audited(route) for route in self._authorized(routes)]

    def _audited(self, route: Route) -> Route:
        handler = with_audit(self._context.local, route.phrases, route.handler)
        return replace(route, handler=with_version_check(self._context, handler))

    def _authorized(self, routes: list[Route]) -> list[Route]:
        return [replace(route, handler=with_permissions(self._context, route)) for route in routes]


def _remove_stale_socket(path: Path) -> None:
    """Remove a stale socket at `path`. Raises AddressInUseError if it is in use or is not a socket."""
    if not path.exists():
        return
    if not path.is_socket():
        raise AddressInUseError(f"{path} exists and is not a socket: remove it, or choose another path")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(PROBE_TIMEOUT)
        try:
            probe.connect(str(path))
        except OSError:
            path.unlink(missing_ok=True)
            return
    raise AddressInUseError(f"another server is listening on {path}: stop it, or choose another path")


def _listen(path: Path, group: int | None) -> socket.socket:
    """Return a listening socket that is restricted to its owner and group from the moment it is created."""
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    old_umask = os.umask(0o777 & ~SOCKET_MODE)
    try:
        listener.bind(str(path))
        if group is not None:
            os.chown(path, -1, group)
    except OSError:
        listener.close()
        raise
    finally:
        os.umask(old_umask)
    listener.listen(512)
    listener.setblocking(False)
    return listener
