"""`/swarmpy/v1/targets`: resolves a service or slot to a task, and forwards connections to its ports."""

import asyncio
import logging

from aiohttp import web
from msgspec.structs import replace

from swarmpy.api import render
from swarmpy.api.audit import caller_of, skip_default_line
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.router import Route, Target
from swarmpy.api.task_access.docker import audit_access, reach
from swarmpy.api.task_access.relay import RemoteTask, hijack, splice
from swarmpy.model.errors import ClusterError
from swarmpy.model.streams import task_access as ts
from swarmpy.plan.access.roles import EXEC
from swarmpy.plan.lookup import task_targets

log = logging.getLogger("swarmpy.api")

AUDIT_INTERVAL = 3600.0
"""Seconds in which further connections of one caller and ?session= to one port of a task are not logged."""


class TargetsApi:
    """Handlers for /swarmpy/v1/targets."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context
        self._audited: dict[tuple[object, ...], float] = {}
        """When each (caller, session, task, port) was logged, oldest first."""

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/swarmpy/v1/targets/{id}", self.resolve, EXEC),
            Route(
                "POST",
                "/swarmpy/v1/targets/{id}/connect",
                self.connect,
                EXEC,
                Target.TASKS,
                audit="task port-forward started",
            ),
        ]

    async def resolve(self, request: web.Request) -> web.Response:
        """Return the task that the reference means at the moment."""
        remote = await self._find(request)
        return render.json_response(
            {
                "task": remote.task.id,
                "name": remote.task.name,
                "container": remote.task.status.container_id,
                "node": {"id": remote.node.id, "name": remote.node.hostname},
            }
        )

    async def connect(self, request: web.Request) -> web.Response:
        """Turn the connection into one to the TCP ?port= of the task."""
        text = request.query.get("port", "")
        if not (text.isascii() and text.isdigit() and len(text) <= 5 and 0 < int(text) < 65536):
            raise HttpError(400, f"invalid port {text[:16]!r}: use a number from 1 to 65535")
        remote = await self._find(request)
        port = int(text)
        await self._audit(request, remote, port)
        with plain_errors(NotFound=503):  # its container is gone, and a replacement may follow
            async with (
                remote.session(ts.CONNECT, ts.ConnectParams(target=remote.target, port=port)) as stream,
                hijack(request, {"X-Swarmpy-Task": remote.task.name}) as sock,
            ):
                try:
                    await splice(sock, stream)
                except ClusterError as error:
                    log.debug("forwarded connection lost: task=%s error=%s", remote.task.id, error.message)
        return web.Response()

    async def _find(self, request: web.Request) -> RemoteTask:
        with plain_errors():
            state = await self._context.control().read_state()
            return reach(self._context, state, task_targets.resolve(state, request.match_info["id"]))

    async def _audit(self, request: web.Request, remote: RemoteTask, port: int) -> None:
        skip_default_line()
        caller = replace(await caller_of(request), pid=0)  # over SSH, each connection has its own process
        key = (caller, request.query.get("session", "")[:64], remote.task.id, port)
        now = asyncio.get_running_loop().time()
        while self._audited:
            oldest = next(iter(self._audited))
            if self._audited[oldest] >= now - AUDIT_INTERVAL:
                break
            del self._audited[oldest]
        if key not in self._audited:
            self._audited[key] = now
            await audit_access(request, remote, port=port)
