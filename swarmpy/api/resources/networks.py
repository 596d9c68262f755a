"""Network endpoints: cluster networks and the local Engine's networks, in one list and one namespace.

The Engine has a backing network (label io.swarmpy.network) for each cluster network that its containers use.
Backing networks are shown as the cluster network, never as local networks.
"""

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any
from urllib.parse import quote

from aiohttp import web

from swarmpy.api import filters, lookup, render, render_networks
from swarmpy.api import request as body
from swarmpy.api.context import NO_SWARM, ApiContext, api_version, restricted_user
from swarmpy.api.engine_client import EngineResponse, EngineUnavailableError
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.proxy.backing_networks import (
    DETACH_TIMEOUT,
    NETWORK_LABEL,
    backing_networks,
    private_containers,
)
from swarmpy.api.proxy.forward import engine_get, forward_to_engine, to_response
from swarmpy.api.resources.local_networks import local_network_error
from swarmpy.api.router import Route
from swarmpy.model import decoding
from swarmpy.model.commands import CreateNetwork, RemoveNetwork, Result
from swarmpy.model.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound
from swarmpy.model.kinds import NETWORK
from swarmpy.model.lifecycle import TERMINAL
from swarmpy.model.objects import Network
from swarmpy.model.specs import NetworkSpec, compact_json, network_view, normalize_keys
from swarmpy.plan.access.roles import DEPLOY, READ
from swarmpy.plan.admission.network import PREDEFINED_NAMES, is_only_used_by_stopping_tasks, without_removed
from swarmpy.plan.admission.network import create as create_network
from swarmpy.plan.allocator.attachments import PREDEFINED
from swarmpy.plan.lookup import references
from swarmpy.state.cluster_state import ClusterState

Json = dict[str, Any]

_FILTERS = ("driver", "id", "label", "name", "scope", "type", "dangling")
_STATUS_API_VERSION = (1, 52)
"""The first API version in which network inspect includes address counts."""
_FALSE_VALUES = ("0", "false")
TASK_STOP_TIMEOUT = 20.0
"""Seconds that a request waits for stopping tasks to free a removed network's subnet, or for a down node to
confirm that they have exited. Matches Docker's timeout for such calls.
"""


class NetworksApi:
    """Handlers for /networks."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/networks", self.list, READ),
            Route("POST", "/networks/create", self.create, DEPLOY),
            Route("GET", "/networks/{id}", self.inspect, READ),
            Route("DELETE", "/networks/{id}", self.remove, DEPLOY),
            Route("POST", "/networks/prune", self.prune),
        ]

    # ------------------------------------------------------------ handlers

    async def list(self, request: web.Request) -> web.Response:
        """GET /networks: cluster networks, then local ones."""
        selector = filters.parse(request.query.get("filters", "")).restrict_to(_FILTERS)
        state = await self._state()
        if state is not None:
            cluster_networks = [
                render_networks.network(item, {}, with_containers=False)
                for item in state.listed(NETWORK)
                if selector.match_exact("driver", item.view.driver or "overlay")
                and _matches_filters(
                    selector, item.id, item.name, item.view.labels, partial(_is_in_use, state, item)
                )
            ]
        else:
            backing = [_from_backing_network(item) for item in await backing_networks(self._context)]
            cluster_networks = [
                item
                for item in backing
                if selector.match_exact("driver", item["Driver"])
                and _matches_filters(selector, item["Id"], item["Name"], item["Labels"] or {}, lambda: True)
            ]
        if restricted_user():
            return render.json_response(cluster_networks)
        reply = await self._forward(request)
        if reply.status != 200 and (reply.status < 500 or not cluster_networks):
            return to_response(reply)
        engine_networks = decoding.from_json(reply.body, list[Json]) if reply.status == 200 else []
        return render.json_response(
            [
                *cluster_networks,
                *(
                    network
                    for network in engine_networks
                    if NETWORK_LABEL not in (network.get("Labels") or {})
                ),
            ]
        )

    async def inspect(self, request: web.Request) -> web.Response:
        """GET /networks/{id}."""
        verbose = body.strict_flag(request, "verbose")
        if request.query.get("scope") == "swarm" and request.match_info["id"] in PREDEFINED:
            return await self._inspect_predefined(request.match_info["id"])
        state = await self._state()
        item = await self._find(state, request)
        if item is None:
            reply = await self._forward(request)
            found = _as_backing_network(reply)
            if found is None:
                return to_response(reply)
            if _wants_other_scope(request):
                raise HttpError(404, f"network {request.match_info['id']} not found")
            item = state.networks.get(found["Labels"][NETWORK_LABEL]) if state is not None else None
            if item is not None and item.view.removed:
                raise HttpError(404, f"network {request.match_info['id']} not found")
            if item is None:
                private = await private_containers(self._context, found["Labels"][NETWORK_LABEL])
                found["Containers"] = (found.get("Containers") or {}) | private
                return render.json_response(_from_backing_network(found))
        if state is None:
            raise AssertionError("cluster network found without cluster state")
        result = render_networks.network(item, await self._containers(item))
        result["Peers"] = render_networks.peers(state, item)
        if (api_version(request) or _STATUS_API_VERSION) >= _STATUS_API_VERSION:
            result["Status"] = render_networks.status(state, item)
        if verbose:
            result["Services"] = render_networks.services(state, item)
            result["Nodes"] = render_networks.sync_status(
                state, item, await self._context.control().network_sync_status(item.id)
            )
        return render.json_response(result)

    async def _inspect_predefined(self, name: str) -> web.Response:
        """Inspect a predefined network, which clients do before they attach a service to it.

        Its name is used as its ID, because the real ID differs on each node.
        """
        reply = await engine_get(self._context, f"/networks/{quote(name)}")
        if reply.status != 200:
            return to_response(reply)
        found = decoding.from_json(reply.body, Json)
        if restricted_user():
            found = {key: found.get(key) for key in ("Name", "Driver")}
        return render.json_response({**found, "Id": name, "Scope": "swarm"})

    async def create(self, request: web.Request) -> web.Response:
        """POST /networks/create. Creates a cluster network if the driver is overlay or the scope is swarm."""
        data = await body.read_required(request)
        raw = normalize_keys(NetworkSpec, body.parse_object(data))
        name = raw.get("Name")
        if raw.get("Driver") != "overlay" and raw.get("Scope") != "swarm":
            if restricted_user():
                raise HttpError(
                    403, "Driver: only an admin can create a network of one node: use --driver overlay"
                )
            state = await self._state()
            if state is not None and isinstance(name, str) and state.network_named(name) is not None:
                raise HttpError(409, f"network with name {name} already exists")
            return to_response(await self._forward(request, data))
        with plain_errors():
            name = network_view(compact_json(raw)).name
        if name in PREDEFINED_NAMES:
            raise HttpError(403, f"operation is not permitted on predefined {name} network")
        if self._context.local.view().state == "inactive":
            raise HttpError(
                500,
                NO_SWARM,
            )
        self._context.control()
        await check_name_free(self._context, name)
        command = CreateNetwork(
            request_id=self._context.request_id(request), id=self._context.new_id(), spec=compact_json(raw)
        )
        try:
            result = await submit_network(self._context, command)
        except AlreadyExists as error:  # Swarm returns this error without the "rpc error" prefix
            raise HttpError(409, error.message) from None
        return render.json_response({"Id": result.id, "Warning": "; ".join(result.warnings)}, 201)

    async def remove(self, request: web.Request) -> web.Response:
        """DELETE /networks/{id}."""
        state = await self._state()
        item = await self._find(state, request)
        if item is None:
            # Never delete a backing network directly: the cluster's containers need it.
            path = f"/networks/{quote(request.match_info['id'], safe='')}"
            found = _as_backing_network(await engine_get(self._context, path))
            if found is None:
                return to_response(await self._forward(request))
            state = await self._context.control().read_state()
            item = lookup.network(state, found["Labels"][NETWORK_LABEL])
        command = RemoveNetwork(request_id=self._context.request_id(request), network=item.id)
        clock = asyncio.get_running_loop().time
        started = clock()
        while True:
            try:
                await self._context.submit(command)
                return web.Response(status=204)
            except FailedPrecondition:
                control = self._context.control()
                state = await control.read_state()
                remaining = started + _removal_timeout(state, item) - clock()
                if remaining <= 0:
                    raise
                await control.wait_changed(state.version, timeout=remaining)

    async def prune(self, request: web.Request) -> web.Response:
        """POST /networks/prune: remove unused local networks and, on a manager, unused cluster networks.

        Backing networks are kept, because they are created and removed with their containers. With an `until`
        filter, cluster networks are kept too.
        """
        selector = filters.parse(request.query.get("filters", ""))
        engine_filters = {key: list(values) for key, values in selector.by_key.items()}
        engine_filters["label!"] = [*engine_filters.get("label!", ()), NETWORK_LABEL]
        path = f"{request.raw_path.partition('?')[0]}?filters={quote(filters.encode(engine_filters))}"
        reply = await self._forward(request, path=path)
        if reply.status != 200:
            return to_response(reply)
        result = decoding.from_json(reply.body, Json)
        deleted: list[str] = list(result.get("NetworksDeleted") or [])
        state = await self._state()
        unused = (
            [entry for entry in state.listed(NETWORK) if _is_prunable(selector, state, entry)]
            if state is not None
            else []
        )
        for item in unused:
            try:
                await self._context.submit(RemoveNetwork(network=item.id))
            except FailedPrecondition, NotFound:
                continue  # now in use, or already removed
            deleted.append(item.name)
        return render.json_response({**result, "NetworksDeleted": deleted or None})

    # ------------------------------------------------------------ lookup

    async def _state(self) -> ClusterState | None:
        """Return the cluster state, or None if this node is not a manager."""
        if self._context.local.control is None:
            return None
        return await self._context.control().read_state()

    async def _find(self, state: ClusterState | None, request: web.Request) -> Network | None:
        """Return the requested cluster network, or None to defer to the Engine.

        The exact name of a local network takes precedence over an ID prefix of a cluster network.
        """
        if restricted_user():  # the Engine's networks belong to no stack
            return _find_visible(await self._context.control().read_state(), request.match_info["id"])
        if state is None or _wants_other_scope(request):
            return None
        reference = request.match_info["id"]
        swarm_only = bool(request.query.get("scope"))
        try:
            found = lookup.network(state, reference)
        except HttpError as error:
            if not swarm_only and (
                error.status == 404 or await _engine_has_network(self._context, reference)
            ):
                return None
            if error.status == 404 and (message := await local_network_error(self._context, reference)):
                raise HttpError(404, message) from None
            raise
        if (
            swarm_only
            or reference in (found.id, found.name)
            or not await _engine_has_network(self._context, reference)
        ):
            return found
        return None

    async def _containers(self, item: Network) -> Mapping[str, Any]:
        """Return this node's containers on the network."""
        if restricted_user():
            return {}
        try:
            reply = await self._context.engine.request("GET", f"/networks/{quote(item.name)}")
        except EngineUnavailableError:
            return {}
        containers = await private_containers(self._context, item.id)
        shared = _as_backing_network(reply)
        if shared is not None and shared["Labels"][NETWORK_LABEL] == item.id:
            containers |= shared.get("Containers") or {}
        return containers

    # ------------------------------------------------------------ Engine

    async def _forward(self, request: web.Request, data: bytes = b"", path: str = "") -> EngineResponse:
        return await forward_to_engine(
            self._context, request, data, await self._context.engine_path(request, path)
        )


def _find_visible(state: ClusterState, reference: str) -> Network:
    """Return a network in a user's view. The error does not tell whether another stack has one."""
    with plain_errors():
        try:
            return references.network(state, reference)
        except NotFound as error:
            hint = f"if it is not in your stack, the stack needs the grant network={reference}"
            raise NotFound(f"{error.message}: {hint}") from None


async def _engine_has_network(context: ApiContext, name: str) -> bool:
    """Return whether the Engine has a local network called `name`, excluding backing networks."""
    try:
        reply = await context.engine.request("GET", f"/networks/{quote(name, safe='')}")
    except EngineUnavailableError:
        return False
    if reply.status != 200 or _as_backing_network(reply) is not None:
        return False
    return str(decoding.from_json(reply.body, Json).get("Name")) == name


async def check_name_free(context: ApiContext, name: str) -> None:
    """Raise HttpError 409 if a local Engine network is called `name`."""
    if name and await _engine_has_network(context, name):
        raise HttpError(409, f"network with name {name} already exists")


async def submit_network(context: ApiContext, command: CreateNetwork) -> Result:
    """Create a network. If a removed one still holds its subnet or VXLAN ID, wait until that is deleted."""
    deadline = asyncio.get_running_loop().time() + TASK_STOP_TIMEOUT
    while True:
        try:
            return await context.submit(command)
        except InvalidArgument:
            state = await context.control().read_state()
            remaining = deadline - asyncio.get_running_loop().time()
            if remaining <= 0:
                raise
            create_network(state.at, without_removed(state), command)  # raises if waiting cannot help
            if any(network.view.removed for network in state.networks):
                await context.control().wait_changed(state.version, timeout=remaining)


def _wants_other_scope(request: web.Request) -> bool:
    """Return whether the request specifies a scope other than swarm. An empty scope matches any."""
    return (request.query.get("scope") or "swarm") != "swarm"


def _as_backing_network(reply: EngineResponse) -> Json | None:
    """Return the network in `reply` if it is a backing network, otherwise None."""
    if reply.status != 200:
        return None
    found = decoding.from_json(reply.body, Json)
    return found if NETWORK_LABEL in (found.get("Labels") or {}) else None


def _is_in_use(state: ClusterState, item: Network) -> bool:
    """Return whether a service, an unfinished task or a standalone container uses the network."""
    live = (task.status.state not in TERMINAL for task in (state.task_map_in(item.id) or {}).values())
    return _is_used_by_service(state, item) or any(live) or bool(state.standalones_in(item.id))


def _is_used_by_service(state: ClusterState, item: Network) -> bool:
    """Return whether the network is the ingress network or appears in a service spec."""
    services = (service.view.task_template.networks for service in state.services)
    return item.view.ingress or any(
        network.target == item.id for networks in services for network in networks
    )


def _removal_timeout(state: ClusterState, item: Network) -> float:
    """Return the seconds that a removal waits for the network to become unused."""
    if state.standalones_in(item.id):
        return 0.0 if _is_used_by_service(state, item) else DETACH_TIMEOUT
    return TASK_STOP_TIMEOUT if is_only_used_by_stopping_tasks(state, item) else 0.0


def _is_prunable(selector: filters.Filters, state: ClusterState, item: Network) -> bool:
    labels = item.view.labels
    return (
        "until" not in selector
        and not _is_in_use(state, item)
        and selector.match_labels("label", labels)
        and not any(
            filters.Filters({"x": (entry,)}).match_labels("x", labels) for entry in selector.get("label!")
        )
    )


def _matches_filters(
    selector: filters.Filters, key: str, name: str, labels: Mapping[str, str], is_in_use: Callable[[], bool]
) -> bool:
    """Return whether a cluster network matches the filters."""
    types = selector.get("type")
    dangling = selector.get("dangling")
    return (
        selector.match_exact("scope", "swarm")
        and selector.match_prefix("id", key)
        and (not selector.get("name") or any(_matches_name(item, name) for item in selector.get("name")))
        and selector.match_labels("label", labels)
        and (not types or "custom" in types)
        and (not dangling or is_in_use() is (dangling[0] in _FALSE_VALUES))
    )


def _matches_name(pattern: str, name: str) -> bool:
    """Match `name` against a substring with optional `^` and `$` anchors.

    The Engine accepts full regular expressions, but those would let a client tie up the manager's CPU.
    """
    part = pattern.removeprefix("^").removesuffix("$")
    if pattern.startswith("^"):
        return name == part if pattern.endswith("$") else name.startswith(part)
    return name.endswith(part) if pattern.endswith("$") else part in name


def _from_backing_network(found: Json) -> Json:
    """Render a backing network with the cluster network's ID, scope and driver, for use on workers."""
    labels = {key: value for key, value in (found.get("Labels") or {}).items() if key != NETWORK_LABEL}
    driver = "overlay" if found.get("Driver") == "swarmpy" else found.get("Driver")
    overrides = {
        "Id": found["Labels"][NETWORK_LABEL],
        "Scope": "swarm",
        "Driver": driver,
        "Labels": labels or None,
    }
    return {**found, **overrides}
