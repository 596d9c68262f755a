"""`/swarmpy/v1/history/at-risk`: the kept logs that would be lost with a node."""

from collections.abc import Awaitable, Callable, Iterable

from aiohttp import web

from swarmpy.api import lookup, render
from swarmpy.api import request as body
from swarmpy.api.context import ApiContext
from swarmpy.api.router import Route
from swarmpy.features.history.plan import log_loss, settings
from swarmpy.features.history.streams.log_search import Search
from swarmpy.model.calls import Empty
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.objects import Node
from swarmpy.model.streams.kept_logs import END_OF_TIME, HOLDINGS, Holding, Query
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import call_node
from swarmpy.streams.fan_out import ask_each


class LogLossApi:
    """`own_holdings` asks this node's agent, so that a worker can answer for itself."""

    def __init__(self, context: ApiContext, own_holdings: Callable[[], Awaitable[list[Holding]]]) -> None:
        self._context = context
        self._own_holdings = own_holdings

    def routes(self) -> list[Route]:
        """Declare the route."""
        return [Route("GET", "/swarmpy/v1/history/at-risk", self.at_risk)]

    async def at_risk(self, request: web.Request) -> web.Response:
        """Return the warnings for ?node=, or else for this node. With ?drain=, the node may well stay.

        With ?unforced=, there are none for a node that cannot go without force: that refusal says enough.
        """
        is_unforced = body.strict_flag(request, "unforced")
        is_drain = body.strict_flag(request, "drain")
        if not request.query.get("node"):
            view = self._context.local.view()
            if is_unforced and await self._stays_manager(view.node_id):
                return _reply([])
            own = await self._own_holdings() if view.state == "active" else []
            return _describe(view.node_id, "this node", own, is_manager=view.is_manager)
        control = self._context.control()
        state = await control.wait_changed(-1)  # the command that follows reports a lost quorum
        node = lookup.node_to_remove(state, request.query["node"])
        if is_unforced and (node.status.state is NodeState.READY or node.view.role == "manager"):
            return _reply([])
        if is_reachable(node):
            return await self._ask(state, node, is_drain=is_drain)
        if is_drain or not settings.enabled(state):
            return _reply([])
        query = Query(node=node.id, since=END_OF_TIME, survey_all=True)
        async with Search(control, state, None, query) as search:
            return _reply([log_loss.down_node_warning(node, search.services)])

    async def _stays_manager(self, node_id: str) -> bool:
        control = self._context.local.control
        if control is None:
            return False
        node = (await control.wait_changed(-1)).nodes.get(node_id)
        return node is not None and node.view.role == "manager"

    async def _ask(self, state: ClusterState, node: Node, *, is_drain: bool) -> web.Response:
        holdings: list[Holding] = []

        async def ask(_node: Node) -> str:
            reply = await call_node(self._context.control().open_stream, node, HOLDINGS, Empty())
            holdings.extend(reply.holdings)
            return ""

        problems = await ask_each([node], ask)
        if problems and settings.enabled(state):
            return _reply([f"cannot tell which log history only {node.hostname} has: {problems[node.id]}"])
        if is_drain:
            holdings = log_loss.at_risk_in_drain(state, node.id, holdings)
        return _describe(node.id, f"node {node.hostname}", holdings, is_manager=node.role is Role.MANAGER)


def _describe(node_id: str, subject: str, holdings: list[Holding], *, is_manager: bool) -> web.Response:
    searchable = [one for one in holdings if is_manager or one.node == node_id]
    return _reply(log_loss.warnings(node_id, subject, searchable), sum(one.lines for one in searchable))


def _reply(warnings: Iterable[str], lines: int = 0) -> web.Response:
    return render.json_response({"lines": lines, "warnings": list(warnings)})
