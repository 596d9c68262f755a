"""`/swarmpy/v1/doctor`: whether the cluster is sound, and would survive the loss of nodes."""

from __future__ import annotations

import asyncio

from aiohttp import web

from swarmpy.api import render
from swarmpy.api.context import ApiContext
from swarmpy.api.router import Route


class DoctorApi:
    """Handler for /swarmpy/v1/doctor. It makes one report at a time."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context
        self._lock = asyncio.Lock()

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [Route("GET", "/swarmpy/v1/doctor", self.report)]

    async def report(self, request: web.Request) -> web.Response:
        """Return the report. With ?without=NODE,NODE it is only about the loss of those nodes."""
        from swarmpy.api.doctor import report

        without = [name for names in request.query.getall("without", []) for name in names.split(",")]
        async with self._lock:
            return render.json_response(
                await report(self._context.control(), self._context.clock, self._context.rules(), without)
            )
