"""The routes that search and purge the kept logs."""

from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.audit import audit
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError
from swarmpy.api.router import Route
from swarmpy.features.history.api import output_log, request_log
from swarmpy.features.history.plan import settings
from swarmpy.features.history.streams.log_search import Search
from swarmpy.model.commands import PurgeHistory
from swarmpy.model.objects import HistoryPurge, Node
from swarmpy.model.streams.kept_logs import END_OF_TIME, OUTPUT, PURGE, REQUESTS, Purges, Query
from swarmpy.plan.access.ownership import stack_of
from swarmpy.plan.access.roles import LOGS
from swarmpy.streams.calls import call_node
from swarmpy.streams.fan_out import ask_each


class KeptLogsApi:
    """Handlers for /swarmpy/v1/history/logs and /swarmpy/v1/history/requests."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes. A search needs no target, because it checks the rights to each line."""
        return [
            Route("GET", "/swarmpy/v1/history/logs", self.output, LOGS),
            Route("GET", "/swarmpy/v1/history/requests", self.requests, LOGS),
            Route("DELETE", "/swarmpy/v1/history/logs", self.purge, audit="log purge started"),
        ]

    async def output(self, request: web.Request) -> web.StreamResponse:
        """Search what tasks have printed."""
        return await output_log.stream(self._context, request)

    async def requests(self, request: web.Request) -> web.StreamResponse:
        """Search the access log."""
        return await request_log.stream(self._context, request)

    async def purge(self, request: web.Request) -> web.Response:
        """Delete the kept logs of the stack or service ?name=, or ?all=. List the nodes that have not."""
        control = self._context.control()
        name = request.query.get("name", "")
        if bool(name) == body.strict_flag(request, "all") or len(name) > 255:
            raise HttpError(400, "name one stack or service, or purge all logs with all=true")
        if name and not await self._may_have_logs(name):
            raise HttpError(404, f"no logs are kept for a stack or service named {name}")
        await audit(request, name=name or "(all)")
        await self._context.submit(
            PurgeHistory(purge=HistoryPurge(name=name, before=self._context.clock.now()))
        )
        state = await control.read_state()

        async def ask(node: Node) -> str:
            await call_node(control.open_stream, node, PURGE, Purges(settings.purges(state)))
            return ""

        errors = await ask_each(state.nodes, ask)
        pending = [
            {"node": key, "node_name": state.nodes[key].hostname, "error": error}
            for key, error in sorted(errors.items())
        ]
        return render.json_response({"pending": pending})

    async def _may_have_logs(self, name: str) -> bool:
        """Return False for a name that is certainly unknown. A typing error must not look like a purge."""
        control = self._context.control()
        state = await control.read_state()
        if any(name in (service.name, stack_of(service)) for service in state.services):
            return True
        for kind in (OUTPUT, REQUESTS):
            for stack, names in ((name, ()), ("", (name,))):
                query = Query(kind=kind, stack=stack, names=names, since=END_OF_TIME, survey_all=True)
                async with Search(control, state, None, query) as search:
                    if search.failures or name in search.services or (stack and search.services):
                        return True
        return False
