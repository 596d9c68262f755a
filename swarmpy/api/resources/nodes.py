"""Node endpoints: list, inspect, update, remove, and the progress of a drain."""

from dataclasses import asdict

from aiohttp import web
from msgspec.structs import replace

from swarmpy.api import demotion, departure, filters, lookup, render
from swarmpy.api import request as body
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.router import Route
from swarmpy.model.commands import RemoveNode, UpdateNode
from swarmpy.model.lifecycle import Availability, NodeState, Role
from swarmpy.model.specs import NodeSpec, compact_json, node_view, normalize_keys, parse_spec
from swarmpy.plan.access.roles import READ
from swarmpy.plan.admission.node_warnings import displaced_tasks, node_warnings
from swarmpy.plan.diagnostics.drain_progress import (
    departures,
    held_services,
    is_stranded,
    unserved_slots,
    vacated,
)

_FILTERS = ("name", "id", "label", "node.label", "role", "membership")
_ROLES = tuple(role.api_name for role in Role)


class NodesApi:
    """Handlers for /nodes."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/nodes", self.list, READ),
            Route("GET", "/nodes/{id}", self.inspect, READ),
            Route("POST", "/nodes/{id}/update", self.update),
            Route("DELETE", "/nodes/{id}", self.remove),
            Route("GET", "/swarmpy/v1/nodes/{id}/progress", self.progress),
            Route("GET", "/swarmpy/v1/nodes/{id}/drain", self.preview_drain),
        ]

    async def list(self, request: web.Request) -> web.Response:
        """GET /nodes."""
        selector = filters.parse(request.query.get("filters", "")).restrict_to(_FILTERS)
        roles = selector.choices("role", _ROLES)
        membership = selector.choices("membership", ("accepted", "pending"))
        state, managers = await self._context.control().read_state_and_managers()
        matching = [
            item
            for item in state.nodes
            if not selector.by_key
            or (
                selector.match_prefix("name", item.description.hostname, item.view.name)
                and selector.match_prefix("id", item.id)
                and selector.match_labels("label", item.description.engine_labels)
                and selector.match_labels("node.label", item.view.labels)
                and (not roles or item.role.api_name in roles)
                and (not membership or "accepted" in membership)
            )
        ]
        return render.json_response([render.node(item, state.cluster, managers) for item in matching])

    async def inspect(self, request: web.Request) -> web.Response:
        """GET /nodes/{id}."""
        state, managers = await self._context.control().read_state_and_managers()
        found = lookup.node(state, request.match_info["id"])
        return render.json_response(render.node(found, state.cluster, managers))

    async def update(self, request: web.Request) -> web.Response:
        """POST /nodes/{id}/update. Replaces the whole spec. As in Docker the reply has no body, unless the
        client asks for ?warnings=true.
        """
        raw = normalize_keys(NodeSpec, await body.read_required_object(request))
        version = body.version_index(request, "node")
        text = compact_json(raw)
        with plain_errors():
            node_view(text)
        role = raw.get("Role") or ""
        availability = raw.get("Availability") or ""
        if role.lower() not in _ROLES:
            raise HttpError(400, f'invalid Role: "{role}"')
        if availability.lower() not in {item.api_name for item in Availability}:
            raise HttpError(400, f'invalid Availability: "{availability}"')
        state = await self._context.control().read_state()
        command = UpdateNode(
            request_id=self._context.request_id(request),
            node=lookup.node(state, request.match_info["id"]).id,
            version=version,
            spec=compact_json({**raw, "Role": role.lower(), "Availability": availability.lower()}),
        )
        result = await self._context.submit(command)
        if body.loose_flag(request, "warnings"):
            return render.json_response({"Warnings": list(result.warnings)})
        return web.Response()

    async def progress(self, request: web.Request) -> web.Response:
        """Report the tasks that are leaving a node, from one consistent cluster state.

        ?follow= has the comma-separated names of services whose slots without a running task are `unserved`.
        `stranded` services have lost their last task. The requests to `held` ones wait for a task at `time`.
        """
        state = await self._context.control().read_state()
        node = lookup.node(state, request.match_info["id"])
        followed = dict.fromkeys(request.query.get("follow", "").split(","))
        without_task = vacated(state, node, followed)
        return render.json_response(
            {
                "id": node.id,
                "name": node.hostname,
                "state": node.status.state.api_name,
                "availability": node.view.availability,
                "role_pending": node.role.api_name != node.view.role,
                "tasks": [asdict(item) for item in departures(state, node, self._context.clock.now())],
                "unserved": list(map(asdict, unserved_slots(state, followed))),
                "stranded": [one.name for one in without_task if is_stranded(state, one)],
                "held": held_services(state, without_task),
                "time": self._context.clock.now() / 1e9,
            }
        )

    async def preview_drain(self, request: web.Request) -> web.Response:
        """Report the tasks that a drain would displace, and its warnings. Changes nothing."""
        state = await self._context.control().read_state()
        node = lookup.node(state, request.match_info["id"])
        drained = replace(node, spec=compact_json(parse_spec(node.spec) | {"Availability": "drain"}))
        tasks = sorted(task.name.removesuffix(f".{task.id}") for task in displaced_tasks(state, drained))
        return render.json_response({"tasks": tasks, "warnings": node_warnings(state, node, drained)})

    async def remove(self, request: web.Request) -> web.Response:
        """DELETE /nodes/{id}."""
        force = body.loose_flag(request, "force")
        state = await self._context.control().read_state()
        found = lookup.node_to_remove(state, request.match_info["id"])
        request_id = self._context.request_id(request)
        await demotion.wait_for(self._context.control(), state, found.id)
        remaining = ""
        if force and found.status.state is NodeState.READY and found.view.role == "worker":
            remaining = await departure.hand_over(self._context.local, found.id)
        await self._context.submit(RemoveNode(request_id=request_id, node=found.id, force=force))
        return departure.response(remaining)
