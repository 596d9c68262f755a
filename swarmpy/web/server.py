"""The server of `swarmpy dashboard`, which acts with the CLI's credentials for whoever has its token."""

import secrets
import socket
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager

from aiohttp import web

from swarmpy import __version__
from swarmpy.client.api import Client, is_tcp
from swarmpy.web import guards
from swarmpy.web.application import Application
from swarmpy.web.feed import Feed
from swarmpy.web.upstream import Json, RequestError, Upstream, connections_of


class Dashboard:
    """The server for one daemon, and its `Access`. Create it on a running event loop."""

    def __init__(self, client: Client, *, read_only: bool) -> None:
        self._connections = connections_of(client)
        self._upstream = Upstream(self._connections, client.host, is_user=is_tcp(client.host))
        self._feed = Feed(self._upstream)
        self._read_only = read_only
        self._token = secrets.token_urlsafe(32)

    @asynccontextmanager
    async def serve(self, listener: socket.socket) -> AsyncIterator[str]:
        """Serve on `listener` within the block, and yield the URL with the token."""
        async with self._connections, Application(self, {}).serve(listener):
            host, port = listener.getsockname()
            yield f"http://{host}:{port}/#token={self._token}"

    def check_request(self, request: web.Request) -> None:
        """Refuse another site's name or page."""
        guards.check_origin(request, f"http://{guards.loopback_host(request)}")

    async def upstream(self, request: web.Request) -> Upstream:
        """Return the API, if the request has the token."""
        guards.check_token(request, self._token)
        if self._read_only and request.method not in ("GET", "HEAD"):
            raise RequestError(403, "this dashboard is read-only: start it without --read-only")
        return self._upstream

    def feed(self, _upstream: Upstream) -> AsyncGenerator[str]:
        """Return the messages of the feed that all pages share."""
        return self._feed.messages()

    async def describe(self, upstream: Upstream) -> Json:
        """Return what the page shows of its connection."""
        return {"read_only": self._read_only, "host": upstream.host, "version": __version__}
