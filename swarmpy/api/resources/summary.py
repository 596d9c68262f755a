"""`/swarmpy/v1/summary`: the whole cluster as compact rows, optionally followed by their changes."""

import asyncio

import msgspec
from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.context import ApiContext
from swarmpy.api.router import Route
from swarmpy.model.errors import ClusterError
from swarmpy.plan.access.roles import READ
from swarmpy.ports import ControlPlane
lazy from swarmpy.api.summary import TABLES, Summary

HEARTBEAT_INTERVAL = 2.0
"""Seconds between messages while nothing changes. Each confirms that the cluster has a leader."""
MIN_INTERVAL = 0.2
"""Changes within this many seconds are sent as one message."""
READ_TIMEOUT = 4.0
"""Seconds without a leader after which a watcher is told. An election takes less."""
ROWS_PER_STEP = 250
"""Rows that are built before other work gets a turn on the event loop."""
NO_LEADER = "the swarm does not have a leader: more than half of the managers must be online"


class SummaryApi:
    """Handler for /swarmpy/v1/summary."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [Route("GET", "/swarmpy/v1/summary", self.summary, READ)]

    async def summary(self, request: web.Request) -> web.StreamResponse:
        """Return all rows. With ?watch=true, go on to stream the changes while this node is a manager."""
        watch = body.strict_flag(request, "watch")
        own = self._context.local.control
        control = self._context.control()
        summary = Summary(self._context.rules())
        message: render.Json = {table: {} for table in TABLES}
        message["manager"] = self._context.local.view().node_id
        message |= await self._changes(control, summary, None)
        if not watch:
            return render.json_response(message)
        response = web.StreamResponse(headers={"Content-Type": "application/x-ndjson"})
        await response.prepare(request)
        while self._context.local.control is own:
            await response.write(msgspec.json.encode(message) + b"\n")
            await asyncio.sleep(MIN_INTERVAL)
            if "error" in message:
                await asyncio.sleep(HEARTBEAT_INTERVAL / 2)
            else:
                await control.wait_changed(message["version"], timeout=HEARTBEAT_INTERVAL)
            try:
                message = await self._changes(control, summary, READ_TIMEOUT)
            except ClusterError as error:
                message = {"error": error.message}
            except TimeoutError:
                message = {"error": NO_LEADER}
        await response.write_eof()
        return response

    async def _changes(self, control: ControlPlane, summary: Summary, timeout: float | None) -> render.Json:
        async with asyncio.timeout(timeout):
            state, managers = await control.read_state_and_managers()
        wall = self._context.clock.now()
        now = max(wall, state.at)
        message: render.Json = {"version": state.version, "at": now}
        for count, (table, key, row) in enumerate(summary.update(now, state, managers, wall), 1):
            message.setdefault(table, {})[key] = row
            if count % ROWS_PER_STEP == 0:
                await asyncio.sleep(0)
        return message
