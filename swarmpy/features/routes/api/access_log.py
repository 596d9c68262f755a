"""`/swarmpy/v1/routes/logs`: the access log of the proxies on all nodes, as JSON lines."""

from contextlib import aclosing

import msgspec
from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.context import restricted_user
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.resources.events import parse_time_filter
from swarmpy.api.resources.logs import tail_of
from swarmpy.features.routes.plan.lookup import route_for
from swarmpy.features.routes.streams import AccessLog, Line
from swarmpy.model.errors import NotFound
from swarmpy.model.objects import Node
from swarmpy.model.streams.access_log import AccessEntry, AccessLogRequest, Selector
from swarmpy.plan.allocator.ports import has_routes
from swarmpy.plan.lookup import references
from swarmpy.ports import ControlPlane
from swarmpy.state.cluster_state import ClusterState

NO_ROUTES = "no service has a route: add one with 'swarmpy service update --route-add HOST'"


async def stream(request: web.Request, control: ControlPlane) -> web.StreamResponse:
    """Stream the requests to each ?ref=, which names a service or a route, or all requests."""
    state = await control.read_state()
    selectors = tuple(selector_for(state, reference) for reference in request.query.getall("ref", []))
    if not selectors and restricted_user():  # the state has only that user's services
        selectors = tuple(Selector(service.name) for service in state.services)
    query = AccessLogRequest(
        selectors=selectors,
        since=parse_time_filter(request.query.get("since", ""), "since") or 0,
        follow=body.loose_flag(request, "follow"),
        min_duration_ms=min_duration(request),
    )
    if not has_routes(state):
        raise HttpError(404, NO_ROUTES)

    async def nodes() -> list[Node]:
        return list((await control.wait_changed(-1)).nodes)

    response = web.StreamResponse(headers={"Content-Type": "application/x-ndjson"})
    await response.prepare(request)
    async with aclosing(AccessLog(control.open_stream, nodes, query).batches(tail_of(request))) as batches:
        async for lines in batches:
            if lines:
                await response.write(msgspec.json.Encoder().encode_lines(map(_render, lines)))
    await response.write_eof()
    return response


def min_duration(request: web.Request) -> int:
    """Return ?min_duration_ms=. Raises HttpError."""
    text = request.query.get("min_duration_ms", "0")
    if not (text.isascii() and text.isdigit() and len(text) <= 15):
        raise HttpError(400, "invalid value for min_duration_ms: use a whole number of milliseconds")
    return int(text)


def selector_for(state: ClusterState, reference: str) -> Selector:
    """Return the selector for a service or a route. Raises HttpError."""
    with plain_errors():
        try:
            service = references.service(state, reference)
        except NotFound:
            if (found := route_for(state, reference)) is None:
                raise NotFound(f"no service or route {reference} found: see 'swarmpy route ls'") from None
            return Selector(found.service.name, found.route.host, found.route.path)
    if not service.view.routes:
        raise HttpError(404, f"service {service.name} has no route: see 'swarmpy route ls'")
    return Selector(service.name)


def _render(line: Line) -> render.Json:
    return render_entry(line.node.id, line.node.hostname, line.entry)


def render_entry(node_id: str, node_name: str, entry: AccessEntry | str) -> render.Json:
    """Render a node's request, or the reason why its requests are missing."""
    node = {"node": node_id, "node_name": node_name}
    if isinstance(entry, str):
        return {**node, "error": entry}
    return {
        **node,
        "time": render.timestamp(entry.at),
        "client": entry.client,
        "method": entry.method,
        "host": entry.host,
        "path": entry.path,
        "status": entry.status if entry.status > 0 else None,
        "bytes": entry.size,
        "duration_ms": entry.duration_ms,
        "service_name": entry.service,
        "task": entry.task_id,
        "reason": entry.reason,
        "request_id": entry.request_id,
        "referrer": entry.referrer,
        "user_agent": entry.user_agent,
    }
