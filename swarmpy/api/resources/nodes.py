"""Node endpoints: list, inspect, update and remove."""

from __future__ import annotations

from aiohttp import web

from swarmpy.api import filters, lookup, render
from swarmpy.api import request as body
from swarmpy.api.context import ApiContext, Route
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.model.commands import RemoveNode, UpdateNode
from swarmpy.model.lifecycle import Availability, Role
from swarmpy.model.specs import NodeSpec, compact_json, node_view, normalize_keys

_FILTERS = ("name", "id", "label", "node.label", "role", "membership")
_ROLES = tuple(role.api_name for role in Role)


class NodesApi:
    """Handlers for /nodes."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Return (method, path, handler) for each endpoint."""
        return [
            ("GET", "/nodes", self.list),
            ("GET", "/nodes/{id}", self.inspect),
            ("POST", "/nodes/{id}/update", self.update),
            ("DELETE", "/nodes/{id}", self.remove),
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
        """POST /nodes/{id}/update. Replaces the whole spec."""
        raw = normalize_keys(NodeSpec, await body.read_object(request))
        version = body.version_index(request, "node")
        text = compact_json(raw)
        with plain_errors():
            node_view(text)
        role, availability = raw.get("Role") or "", raw.get("Availability") or ""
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
        await self._context.submit(command)
        return web.Response()

    async def remove(self, request: web.Request) -> web.Response:
        """DELETE /nodes/{id}."""
        force = body.loose_flag(request, "force")
        state = await self._context.control().read_state()
        found = lookup.node(state, request.match_info["id"])
        request_id = self._context.request_id(request)
        await self._context.submit(RemoveNode(request_id=request_id, node=found.id, force=force))
        return web.Response()
