"""`/swarmpy/v1/overview`: whether all is well. Every node answers, with or without a quorum."""

from collections.abc import Callable

from aiohttp import web

from swarmpy.api import render
from swarmpy.api.context import ApiContext
from swarmpy.api.router import Route
from swarmpy.features.history.port.records import RecordStore
from swarmpy.plan.access.roles import READ
from swarmpy.ports import RpcTransport
lazy from swarmpy.features.status.api.survey import Survey


class OverviewApi:
    """The handler for /swarmpy/v1/overview."""

    def __init__(
        self, context: ApiContext, records: RecordStore, transport: Callable[[], RpcTransport | None]
    ) -> None:
        self._context = context
        self._records = records
        self._transport = transport

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [Route("GET", "/swarmpy/v1/overview", self.overview, READ)]

    async def overview(self, request: web.Request) -> web.Response:
        """Report on ?stack=, or on all that the user may see."""
        survey = Survey(self._context, request, self._records, self._transport())
        return render.json_response(await survey.report())
