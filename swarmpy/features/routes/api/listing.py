"""`/swarmpy/v1/routes`: the HTTP routes of all services, with their tasks and certificates."""

from aiohttp import web

from swarmpy.api import render
from swarmpy.api.context import ApiContext
from swarmpy.api.router import Route
from swarmpy.plan.access.roles import LOGS, READ
lazy from swarmpy.features.routes.api import access_log
lazy from swarmpy.features.routes.api import render as render_routes


class RoutesApi:
    """Handlers for /swarmpy/v1/routes."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/swarmpy/v1/routes", self.list_routes, READ),
            Route("GET", "/swarmpy/v1/routes/logs", self.logs, LOGS),
        ]

    async def logs(self, request: web.Request) -> web.StreamResponse:
        """Stream the access log."""
        return await access_log.stream(request, self._context.control())

    async def list_routes(self, _request: web.Request) -> web.Response:
        """List the routes."""
        state = await self._context.control().read_state()
        return render.json_response({"routes": render_routes.routes(self._context.clock.now(), state)})
