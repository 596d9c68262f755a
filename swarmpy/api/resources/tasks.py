"""Task endpoints: list and inspect."""

from collections.abc import Iterable

from aiohttp import web

from swarmpy.api import filters, lookup, render, render_networks
from swarmpy.api.context import ApiContext
from swarmpy.api.router import Route
from swarmpy.model.lifecycle import STATE_BY_NAME
from swarmpy.model.objects import Task
from swarmpy.plan.access.roles import READ
from swarmpy.plan.orchestrator.slots import is_dirty
from swarmpy.plan.volume_lifecycle.notes import left_behind
from swarmpy.state.cluster_state import ClusterState

_FILTERS = ("desired-state", "id", "label", "name", "node", "service", "runtime", "_up-to-date")


class TasksApi:
    """Handlers for /tasks."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [Route("GET", "/tasks", self.list, READ), Route("GET", "/tasks/{id}", self.inspect, READ)]

    async def list(self, request: web.Request) -> web.Response:
        """GET /tasks. Service and node filters accept names; an unknown one is a 404, as in Docker."""
        selector = filters.parse(request.query.get("filters", "")).restrict_to(_FILTERS)
        states = {STATE_BY_NAME[name] for name in selector.choices("desired-state", STATE_BY_NAME)}
        state = await self._context.control().read_state()
        services = {lookup.service(state, item).id for item in selector.get("service")}
        nodes = {lookup.node(state, item).id for item in selector.get("node")}
        matching = [
            item
            for item in _candidates(state, services, nodes)
            if (not nodes or item.node_id in nodes)
            and (not states or render.desired_state(item) in states)
            and selector.match_prefix("id", item.id)
            and selector.match_prefix("name", item.name)
            and selector.match_exact("runtime", "container", "")
            and ("label" not in selector or selector.match_labels("label", _labels(state, item)))
            and ("_up-to-date" not in selector or _is_up_to_date(state, item))
        ]
        return render.json_response([render_task(state, item) for item in matching])

    async def inspect(self, request: web.Request) -> web.Response:
        """GET /tasks/{id}."""
        state = await self._context.control().read_state()
        return render.json_response(render_task(state, lookup.task(state, request.match_info["id"])))


def render_task(state: ClusterState, item: Task) -> render.Json:
    """Return a task as the API shows it."""
    result = render.task(item)
    if warnings := left_behind(state, [item]):
        result["Warnings"] = warnings
    attached = render_networks.attachments(state, item.networks)
    return {**result, "NetworksAttachments": attached} if attached else result


def _candidates(state: ClusterState, services: set[str], nodes: set[str]) -> Iterable[Task]:
    """Return the tasks of `services`, else of `nodes`, else all. Uses indexes to keep polling cheap."""
    if services:
        return (item for key in sorted(services) for item in state.tasks_of(key))
    if nodes:
        return (item for key in sorted(nodes) for item in state.tasks_on(key))
    return state.tasks


def _labels(state: ClusterState, item: Task) -> dict[str, str]:
    """Return the labels that filters match: the service's, or the container's once the service is removed."""
    service = state.services.get(item.service_id)
    return {**(service.view.labels if service is not None else item.view.container.labels), **item.labels}


def _is_up_to_date(state: ClusterState, item: Task) -> bool:
    service = state.services.get(item.service_id)
    if service is None or item.is_canary:  # clients that count a canary would take the update for done
        return False
    return not is_dirty(service.requested, item, state.nodes.get(item.node_id))
