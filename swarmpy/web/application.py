"""The dashboard's HTTP application: static assets, and the operations under /api, which need a credential."""

import asyncio
import logging
import socket
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import aclosing, asynccontextmanager, suppress
from functools import cache, partial
from pathlib import Path
from typing import Protocol

from aiohttp import WSCloseCode, web
from aiohttp.http import HttpProcessingError
from aiohttp.typedefs import Handler

from swarmpy.web import guards
from swarmpy.web.downloads import send_file
from swarmpy.web.logs import follow_logs
from swarmpy.web.operations import ACTIONS, QUERIES, Action, Query
from swarmpy.web.upstream import Json, RequestError, Upstream

STATIC = Path(__file__).with_name("static")
CONTENT_TYPES = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}
MAX_BODY_BYTES = 16_384
SHUTDOWN_TIMEOUT = 1.0
_ID = "{id:[A-Za-z0-9]{1,64}}"
_PARTS = {
    "id": _ID,
    "stack": "{id:[A-Za-z0-9][A-Za-z0-9_.-]{0,63}}",
    "number": "{number:[0-9]{1,9}}",
    "range": "{range:hour|day|week|month}",
    "scope": "{scope:service|stack|node}",
    "name": "{name:[A-Za-z0-9][A-Za-z0-9_.-]{0,127}}",
    "since": "{since:[0-9]{1,10}(?:[.][0-9]{1,9})?}",
    "until": "{until:[0-9]{1,10}}",
    "text": "{text:(?:[0-9a-f][0-9a-f]){1,1024}}",
}

log = logging.getLogger("swarmpy.web")
# The error about a malformed request quotes its headers, which may include the token.
log.addFilter(lambda record: not (record.exc_info and isinstance(record.exc_info[1], HttpProcessingError)))


class Access(Protocol):
    """Decides as whom a request acts. All methods raise RequestError."""

    def check_request(self, request: web.Request, /) -> None:
        """Check any request, also one for an asset."""

    async def upstream(self, request: web.Request, /) -> Upstream:
        """Return the API with the rights of the request's credential."""

    def feed(self, upstream: Upstream, /) -> AsyncGenerator[str]:
        """Yield the messages that keep a page current."""

    async def describe(self, upstream: Upstream, /) -> Json:
        """Return `read_only`, `host` and `version`."""


class Application:
    """The pages and their operations. `public` has POST handlers that check their own credential."""

    def __init__(self, access: Access, public: Mapping[str, Handler]) -> None:
        self._access = access
        self._public = public
        self._actions: set[asyncio.Future[Json]] = set()
        self._sockets: set[web.WebSocketResponse] = set()

    @asynccontextmanager
    async def serve(self, listener: socket.socket) -> AsyncIterator[None]:
        """Serve on `listener` within the block."""
        runner = web.AppRunner(
            self._application(),
            access_log=None,
            logger=log,
            handler_cancellation=True,
            lingering_time=0,  # a GET that announces a body would otherwise keep its connection
            shutdown_timeout=SHUTDOWN_TIMEOUT,
        )
        await runner.setup()
        try:
            await web.SockSite(runner, listener).start()
            yield
        finally:
            await runner.cleanup()

    def _application(self) -> web.Application:
        app = web.Application(middlewares=[self._guard], client_max_size=MAX_BODY_BYTES)
        app.on_response_prepare.append(_add_security_headers)
        app.on_shutdown.append(self._close_sockets)
        for file, data in read_assets().items():
            path = file.relative_to(STATIC).as_posix().removesuffix("index.html")
            app.router.add_get(f"/{path}", partial(_asset, data, CONTENT_TYPES[file.suffix]))
        app.router.add_get("/api/session", self._session)
        app.router.add_get("/api/feed", self._cluster_feed)
        app.router.add_get(f"/api/services/{_ID}/logs", self._logs)
        app.router.add_post(f"/api/services/{_ID}/snapshot-file", self._download)
        for path, query in QUERIES.items():
            app.router.add_get(f"/api/{path.format_map(_PARTS)}", partial(self._query, query))
        for path, action in ACTIONS.items():
            app.router.add_post(f"/api/{path.format_map(_PARTS)}", partial(self._action, action))
        for path, handler in self._public.items():
            app.router.add_post(f"/api/{path}", handler)
        return app

    @web.middleware
    async def _guard(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Check every request. A handler reaches the cluster only through `Access.upstream`."""
        try:
            self._access.check_request(request)
            return await handler(request)
        except RequestError as error:
            return web.json_response({"message": error.message}, status=error.status)

    async def _session(self, request: web.Request) -> web.Response:
        return web.json_response(await self._access.describe(await self._access.upstream(request)))

    async def _query(self, query: Query, request: web.Request) -> web.Response:
        upstream = await self._access.upstream(request)
        return web.json_response(await query(upstream, *request.match_info.values()))

    async def _action(self, action: Action, request: web.Request) -> web.Response:
        """An action of several steps is completed even if its page is closed."""
        upstream = await self._access.upstream(request)
        work = asyncio.ensure_future(action(upstream, request.match_info["id"], await _read_body(request)))
        self._actions.add(work)
        work.add_done_callback(self._forget)
        await asyncio.wait([work])
        return web.json_response(work.result())

    def _forget(self, work: asyncio.Future[Json]) -> None:
        self._actions.remove(work)
        if not work.cancelled():
            work.exception()  # otherwise asyncio logs the refusal that a closed page has missed

    async def _download(self, request: web.Request) -> web.StreamResponse:
        upstream = await self._access.upstream(request)
        return await send_file(upstream, request, await _read_body(request))

    async def _cluster_feed(self, request: web.Request) -> web.StreamResponse:
        return await self._stream(request, self._access.feed(await self._access.upstream(request)))

    async def _logs(self, request: web.Request) -> web.StreamResponse:
        upstream = await self._access.upstream(request)
        return await self._stream(request, follow_logs(upstream, request.match_info["id"]))

    async def _stream(self, request: web.Request, messages: AsyncGenerator[str]) -> web.StreamResponse:
        """Send messages on a WebSocket. Those do not count toward a browser's six connections to a host."""
        websocket = web.WebSocketResponse(
            protocols=[guards.WEBSOCKET_PROTOCOL], compress=False, max_msg_size=MAX_BODY_BYTES
        )
        offered = request.headers.get("Sec-WebSocket-Protocol", "")
        if not offered.startswith(f"{guards.WEBSOCKET_PROTOCOL},"):  # aiohttp would log what was offered
            raise RequestError(400, f"open a WebSocket with the subprotocol {guards.WEBSOCKET_PROTOCOL}")
        await websocket.prepare(request)
        self._sockets.add(websocket)
        sender = asyncio.create_task(_send_all(websocket, messages))
        try:
            async for _ in websocket:  # pages send nothing, but reading notices when they close
                pass
        finally:
            self._sockets.remove(websocket)
            sender.cancel()
            await asyncio.wait([sender])
        return websocket

    async def _close_sockets(self, _app: web.Application) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(SHUTDOWN_TIMEOUT):
                await asyncio.gather(*(item.close(code=WSCloseCode.GOING_AWAY) for item in self._sockets))


@cache
def read_assets() -> Mapping[Path, bytes]:
    """Return the static files. They are read once, so a process can then give up its access to them."""
    return {file: file.read_bytes() for file in STATIC.rglob("*") if file.suffix in CONTENT_TYPES}


async def _read_body(request: web.Request) -> Json:
    try:
        body = await request.json()
    except ValueError, LookupError, RecursionError:
        body = None
    if not isinstance(body, dict):
        raise RequestError(400, "invalid request: the body must be a JSON object")
    return body


async def _send_all(websocket: web.WebSocketResponse, messages: AsyncGenerator[str]) -> None:
    with suppress(ConnectionError):
        async with aclosing(messages):
            async for message in messages:
                await websocket.send_str(message)
        await websocket.close()


async def _asset(data: bytes, content_type: str, _request: web.Request) -> web.Response:
    return web.Response(body=data, content_type=content_type, charset="utf-8")


async def _add_security_headers(_request: web.Request, response: web.StreamResponse) -> None:
    response.headers.update(guards.SECURITY_HEADERS)
