"""`/swarmpy/v1/doctor`: whether the cluster is sound, and would survive the loss of nodes."""

import asyncio

from aiohttp import web

from swarmpy.api import render
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError
from swarmpy.api.router import Route
lazy from swarmpy.api.doctor import report

DEADLINE = 50.0
"""Seconds for a report. Its steps need at most half of that, and the CLI waits for 60."""
MAX_WAITS = 10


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
        without = [name for names in request.query.getall("without", []) for name in names.split(",")]
        waits: list[str] = []

        async def make() -> render.Json:
            async with self._lock:
                context = self._context
                return await report(context.control(), context.clock, context.rules(), without, waits)

        task = asyncio.create_task(make())
        try:
            await asyncio.wait([task], timeout=DEADLINE)
            if task.done():
                return render.json_response(task.result())
        finally:
            task.cancel()  # without waiting for it: a step that ignores its own timeout may ignore this too
        raise HttpError(
            504,
            f"the report is not complete after {DEADLINE:g} s, and still waits for "
            f"{', '.join(waits[:MAX_WAITS]) or 'an earlier report'}: see 'swarmpy status', and run "
            "'swarmpy doctor' on a node that it names",
        )
