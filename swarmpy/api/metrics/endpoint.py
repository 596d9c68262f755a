"""GET /metrics, on the API socket and on an optional TCP address that serves nothing else."""

import asyncio
import socket
from collections.abc import Iterable, Mapping
from typing import cast

from aiohttp import web

from swarmpy.api.context import restricted_user
from swarmpy.api.errors import ClientErrorLogAdapter, log
from swarmpy.api.router import Route
from swarmpy.model.objects import User
from swarmpy.model.streams.traffic import Versions
from swarmpy.plan.access.roles import READ
from swarmpy.ports import LocalNode, NodeView
from swarmpy.ports.metrics import NodeMetrics
lazy from swarmpy.api.metrics.families import render, render_stacks
lazy from swarmpy.plan.rules import RulesSource

PATH = "/metrics"
CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
MAX_CONNECTIONS = 32
CONNECTION_LIFETIME = 30.0
"""Limits for the TCP address, whose clients are not authenticated. A connection carries one request."""


class MetricsApi:
    """Handler for /metrics. It waits for no other node and for no Engine."""

    def __init__(self, local: LocalNode, rules: RulesSource) -> None:
        self._local = local
        self._rules = rules
        self._lock = asyncio.Lock()

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [Route("GET", PATH, self.scrape, READ)]

    async def scrape(self, _request: web.BaseRequest) -> web.Response:
        """Render the metrics in a thread, one scrape at a time, so that heartbeats are not delayed."""
        async with self._lock:
            requests = await self._local.request_totals()
            body = await asyncio.to_thread(
                _render, self._local.view(), self._local.metrics(), requests, self._rules, restricted_user()
            )
        return web.Response(body=body, headers={"Content-Type": CONTENT_TYPE})


def _render(
    view: NodeView,
    metrics: NodeMetrics | None,
    requests: Mapping[str, Versions],
    rules: RulesSource,
    user: User | None,
) -> bytes:
    if user is not None and user.stacks:
        return render_stacks(view, metrics, requests, rules, user)
    return render(view, metrics, requests, rules)


class MetricsListener:
    """Serves /metrics on listening TCP sockets."""

    def __init__(self, api: MetricsApi) -> None:
        self._api = api
        self._http = web.Server(self._serve, access_log=None, logger=ClientErrorLogAdapter(log))
        self._servers: list[asyncio.Server] = []

    async def start(self, sockets: Iterable[socket.socket]) -> None:
        """Accept connections on `sockets`, which it then owns."""
        loop = asyncio.get_running_loop()
        self._servers = [await loop.create_server(lambda: _Limits(self._http), sock=one) for one in sockets]

    async def stop(self) -> None:
        """Stop listening and close all connections."""
        for server in self._servers:
            server.close()
        for connection in self._http.connections:
            connection.force_close()
        await self._http.shutdown(1.0)

    async def _serve(self, request: web.BaseRequest) -> web.Response:
        if request.path != PATH:
            response = web.Response(status=404, text=f"this address serves only {PATH}\n")
        elif request.method not in ("GET", "HEAD"):
            response = web.Response(status=405, headers={"Allow": "GET, HEAD"})
        else:
            response = await self._api.scrape(request)
        response.force_close()
        return response


class _Limits(asyncio.Protocol):
    """Hands a connection to the HTTP server, unless that has too many, and limits its lifetime."""

    def __init__(self, http: web.Server) -> None:
        self._http = http

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        if len(self._http.connections) >= MAX_CONNECTIONS:
            transport.close()
            return
        handler = self._http()
        transport.set_protocol(handler)
        handler.connection_made(transport)
        asyncio.get_running_loop().call_later(CONNECTION_LIFETIME, cast(asyncio.Transport, transport).abort)
