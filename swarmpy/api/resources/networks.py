"""Networks: the cluster's own beside those of the node's Engine, one list and one space of names.

The Engine holds a local network for each of ours that its containers use (label io.swarmpy.network); these
are the cluster's networks seen from below, and are never shown as the Engine's. What does not belong here:
rules of networks (plan/admission/network), JSON shapes (api/render_networks.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any
from urllib.parse import quote

import msgspec
from aiohttp import web

from swarmpy.api import filters, lookup, render, render_networks
from swarmpy.api import request as body
from swarmpy.api.context import NO_SWARM, Route, Site, api_version
from swarmpy.api.errors import HttpError, plain
from swarmpy.api.proxy.engine_client import EngineAbsentError, Reply
from swarmpy.api.proxy.forward import handed_on, passed, seen
from swarmpy.model.commands import CreateNetwork, RemoveNetwork, Result
from swarmpy.model.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound
from swarmpy.model.kinds import NETWORK
from swarmpy.model.lifecycle import TERMINAL
from swarmpy.model.objects import Network
from swarmpy.model.specs import NetworkSpec, compact, network_view, spelled
from swarmpy.plan.admission.network import PREDEFINED, is_being_left, without_removed
from swarmpy.plan.admission.network import create as create_network
from swarmpy.plan.agent.network.attachments import GONE
from swarmpy.plan.allocator.attachments import USABLE
from swarmpy.state.snapshot import Snapshot

Json = dict[str, Any]

LABEL = "io.swarmpy.network"
_FILTERS = ("driver", "id", "label", "name", "scope", "type", "dangling")
_WITH_STATUS = (1, 52)
"""The API version from which an inspected network has address counts."""
_NO = ("0", "false")
LEAVING_SECONDS = 20.0
"""How long a request waits for stopping tasks to free a removed network's subnet, or for a node that is down
to confirm that they have ended. Docker's timeout for such a call."""
FREED_SECONDS = 3 * GONE
"""How long who needs the place of a container in a network waits for it: the container may have been removed
just now, and its node looks twice before it gives the place up."""


class Networks:
    """Handlers of /networks."""

    def __init__(self, site: Site) -> None:
        self._site = site

    def routes(self) -> list[Route]:
        """Method, path and handler of each endpoint."""
        return [
            ("GET", "/networks", self.list),
            ("POST", "/networks/create", self.create),
            ("GET", "/networks/{id}", self.inspect),
            ("DELETE", "/networks/{id}", self.remove),
            ("POST", "/networks/prune", self.prune),
        ]

    # ------------------------------------------------------------ ours

    async def list(self, request: web.Request) -> web.Response:
        """GET /networks: the cluster's, then the Engine's own."""
        asked = filters.parse(request.query.get("filters", "")).only(_FILTERS)
        world = await self._world()
        if world is not None:
            ours = [
                render_networks.network(item, {}, whole=False)
                for item in world.listed(NETWORK)
                if asked.exact("driver", item.view.driver or "overlay")
                and _chosen(asked, item.id, item.name, item.view.labels, partial(_used, world, item))
            ]
        else:
            known = [_from_below(one) for one in await counterparts(self._site)]
            ours = [
                one for one in known
                if asked.exact("driver", one["Driver"])
                and _chosen(asked, one["Id"], one["Name"], one["Labels"] or {}, lambda: True)
            ]  # fmt: skip
        reply = await self._engine(request)
        if reply.status != 200 and (reply.status < 500 or not ours):
            return passed(reply)
        theirs = msgspec.json.decode(reply.body, type=list[Json]) if reply.status == 200 else []
        return render.respond([*ours, *(one for one in theirs if LABEL not in (one.get("Labels") or {}))])

    async def inspect(self, request: web.Request) -> web.Response:
        """GET /networks/{id}."""
        verbose = body.strict_flag(request, "verbose")
        if request.query.get("scope") == "swarm" and request.match_info["id"] in USABLE:
            return await self._of_the_node(request.match_info["id"])
        world = await self._world()
        item = await self._find(world, request)
        if item is None:
            reply = await self._engine(request)
            found = _labelled(reply)
            if found is None:
                return passed(reply)
            if _asks_elsewhere(request):
                raise HttpError(404, f"network {request.match_info['id']} not found")
            item = world.networks.get(found["Labels"][LABEL]) if world is not None else None
            if item is not None and item.view.removed:
                raise HttpError(404, f"network {request.match_info['id']} not found")
            if item is None:
                return render.respond(_from_below(found))
        if world is None:
            raise AssertionError("a network of the cluster was found without its world")
        shown = render_networks.network(item, await self._containers(item))
        shown["Peers"] = render_networks.peers(world, item)
        if (api_version(request) or _WITH_STATUS) >= _WITH_STATUS:
            shown["Status"] = render_networks.status(world, item)
        if verbose:
            shown["Services"] = render_networks.services(world, item)
            shown["Nodes"] = render_networks.followers(world, item, await self._site.control().told(item.id))
        return render.respond(shown)

    async def _of_the_node(self, name: str) -> web.Response:
        """The network that every node has by itself, as clients look for it before they attach a service to
        it: its id is its name, since on each node it is another one."""
        reply = await seen(self._site, f"/networks/{quote(name)}")
        if reply.status != 200:
            return passed(reply)
        found = msgspec.json.decode(reply.body, type=Json)
        return render.respond({**found, "Id": name, "Scope": "swarm"})

    async def create(self, request: web.Request) -> web.Response:
        """POST /networks/create: ours where the driver is overlay or the scope is the swarm."""
        data = await request.read()
        raw = spelled(NetworkSpec, body.parse_object(data) if data else {})
        name = raw.get("Name")
        if raw.get("Driver") != "overlay" and raw.get("Scope") != "swarm":
            world = await self._world()
            if world is not None and isinstance(name, str) and world.network_named(name) is not None:
                raise HttpError(409, f"network with name {name} already exists")
            return passed(await self._engine(request, data))
        with plain():
            name = network_view(compact(raw)).name
        if name in PREDEFINED:
            raise HttpError(403, f"operation is not permitted on predefined {name} network")
        if self._site.local.view().state == "inactive":
            raise HttpError(
                500,
                NO_SWARM,
            )
        self._site.control()
        await check_name_free(self._site, name)
        command = CreateNetwork(
            request_id=self._site.request_id(request), id=self._site.fresh_id(), spec=compact(raw)
        )
        try:
            result = await submit_network(self._site, command)
        except AlreadyExists as refusal:  # Swarm gives this one without the "rpc error" prefix
            raise HttpError(409, refusal.message) from None
        return render.respond({"Id": result.id, "Warning": "; ".join(result.warnings)}, 201)

    async def remove(self, request: web.Request) -> web.Response:
        """DELETE /networks/{id}."""
        world = await self._world()
        item = await self._find(world, request)
        if item is None:
            # Not the Engine's counterpart of one of ours: containers of the cluster are to use it.
            path = f"/networks/{quote(request.match_info['id'], safe='')}"
            found = _labelled(await seen(self._site, path))
            if found is None:
                return passed(await self._engine(request))
            world = await self._site.control().world()
            item = lookup.network(world, found["Labels"][LABEL])
        command = RemoveNetwork(request_id=self._site.request_id(request), network=item.id)
        clock = asyncio.get_running_loop().time
        began = clock()
        while True:
            try:
                await self._site.submit(command)
                return web.Response(status=204)
            except FailedPrecondition:
                control = self._site.control()
                world = await control.world()
                left = began + _patience(world, item) - clock()
                if left <= 0:
                    raise
                await control.changed(world.version, timeout=left)

    async def prune(self, request: web.Request) -> web.Response:
        """POST /networks/prune: the Engine's unused networks, on a manager the cluster's too.

        The Engine's counterparts of ours stay: they come and go with tasks and guests. With a filter
        `until` the cluster's networks stay as well.
        """
        asked = filters.parse(request.query.get("filters", ""))
        kept = {key: list(values) for key, values in asked.values.items()}
        kept["label!"] = [*kept.get("label!", ()), LABEL]
        path = f"{request.raw_path.partition('?')[0]}?filters={quote(filters.text(kept))}"
        reply = await self._engine(request, path=path)
        if reply.status != 200:
            return passed(reply)
        shown = msgspec.json.decode(reply.body, type=Json)
        gone: list[str] = list(shown.get("NetworksDeleted") or [])
        world = await self._world()
        idle = (
            [one for one in world.listed(NETWORK) if _prunable(asked, world, one)]
            if world is not None
            else []
        )
        for item in idle:
            try:
                await self._site.submit(RemoveNetwork(network=item.id))
            except (FailedPrecondition, NotFound):
                continue  # something began to use it, or it is gone already
            gone.append(item.name)
        return render.respond({**shown, "NetworksDeleted": gone or None})

    # ------------------------------------------------------------ finding

    async def _world(self) -> Snapshot | None:
        """The cluster's world; None on a node that is no manager, where only the Engine is asked."""
        if self._site.local.control is None:
            return None
        return await self._site.control().world()

    async def _find(self, world: Snapshot | None, request: web.Request) -> Network | None:
        """The network of ours that is meant; None where it is the Engine's, if anybody's. A whole name of the
        Engine's goes before the beginning of an id of ours."""
        if world is None or _asks_elsewhere(request):
            return None
        reference, ours_only = request.match_info["id"], bool(request.query.get("scope"))
        try:
            found = lookup.network(world, reference)
        except HttpError as error:
            if not ours_only and (error.status == 404 or await _engine_has(self._site, reference)):
                return None
            raise
        if ours_only or reference in (found.id, found.name) or not await _engine_has(self._site, reference):
            return found
        return None

    async def _containers(self, item: Network) -> Mapping[str, Any]:
        """Containers of this node on the network."""
        try:
            reply = await self._site.engine.request("GET", f"/networks/{quote(item.name)}")
        except EngineAbsentError:
            return {}
        if reply.status != 200:
            return {}
        found = msgspec.json.decode(reply.body, type=Json)
        if (found.get("Labels") or {}).get(LABEL) != item.id:
            return {}
        containers: Mapping[str, Any] = found.get("Containers") or {}
        return containers

    # ------------------------------------------------------------ the Engine's

    async def _engine(self, request: web.Request, data: bytes = b"", path: str = "") -> Reply:
        return await handed_on(self._site, request, data, await self._site.engine_path(request, path))


async def _engine_has(site: Site, name: str) -> bool:
    """Whether this node's Engine has a network of that name which is no counterpart of ours."""
    try:
        reply = await site.engine.request("GET", f"/networks/{quote(name, safe='')}")
    except EngineAbsentError:
        return False
    if reply.status != 200 or _labelled(reply) is not None:
        return False
    return str(msgspec.json.decode(reply.body, type=Json).get("Name")) == name


async def check_name_free(site: Site, name: str) -> None:
    """Raises HttpError if a network of this node's Engine has the name."""
    if name and await _engine_has(site, name):
        raise HttpError(409, f"network with name {name} already exists")


async def submit_network(site: Site, command: CreateNetwork) -> Result:
    """Create a network. If a removed one still holds its subnet or VXLAN ID, wait until that is deleted."""
    deadline = asyncio.get_running_loop().time() + LEAVING_SECONDS
    while True:
        try:
            return await site.submit(command)
        except InvalidArgument:
            world, left = await site.control().world(), deadline - asyncio.get_running_loop().time()
            if left <= 0:
                raise
            create_network(world.at, without_removed(world), command)  # raises if waiting cannot help
            if any(one.view.removed for one in world.networks):
                await site.control().changed(world.version, timeout=left)


def _asks_elsewhere(request: web.Request) -> bool:
    """Whether the client wants networks of another scope than the cluster's; an empty one is any."""
    return (request.query.get("scope") or "swarm") != "swarm"


async def counterparts(site: Site) -> list[Json]:
    """The Engine's networks for those of ours that this node uses."""
    reply = await seen(site, f"/networks?filters={quote(filters.text({'label': [LABEL]}))}")
    found = msgspec.json.decode(reply.body, type=list[Json]) if reply.status == 200 else []
    return [one for one in found if LABEL in (one.get("Labels") or {})]


def _labelled(reply: Reply) -> Json | None:
    """The Engine's counterpart of a network of ours; None where it is none."""
    if reply.status != 200:
        return None
    found = msgspec.json.decode(reply.body, type=Json)
    return found if LABEL in (found.get("Labels") or {}) else None


def _used(world: Snapshot, item: Network) -> bool:
    """Whether anything would miss the network."""
    live = (task.status.state not in TERMINAL for task in (world.bucket_in(item.id) or {}).values())
    return _wanted(world, item) or any(live) or bool(world.guests_in(item.id))


def _wanted(world: Snapshot, item: Network) -> bool:
    """Whether a service is to use it."""
    services = (service.view.task_template.networks for service in world.services)
    return item.view.ingress or any(one.target == item.id for networks in services for one in networks)


def _patience(world: Snapshot, item: Network) -> float:
    """For how many seconds the network's removal waits for those who use it."""
    if world.guests_in(item.id):
        return 0.0 if _wanted(world, item) else FREED_SECONDS
    return LEAVING_SECONDS if is_being_left(world, item) else 0.0


def _prunable(asked: filters.Filters, world: Snapshot, item: Network) -> bool:
    labels = item.view.labels
    return (
        "until" not in asked
        and not _used(world, item)
        and asked.labels("label", labels)
        and not any(filters.Filters({"x": (one,)}).labels("x", labels) for one in asked.get("label!"))
    )


def _chosen(
    asked: filters.Filters, key: str, name: str, labels: Mapping[str, str], used: Callable[[], bool]
) -> bool:
    """Whether the filters let this network of ours pass."""
    words, dangling = asked.get("type"), asked.get("dangling")
    return (
        asked.exact("scope", "swarm")
        and asked.prefix("id", key)
        and (not asked.get("name") or any(_names(one, name) for one in asked.get("name")))
        and asked.labels("label", labels)
        and (not words or "custom" in words)
        and (not dangling or used() is (dangling[0] in _NO))
    )


def _names(asked: str, name: str) -> bool:
    """Whether a filter means the name: a part of it, held to its beginning by `^` and to its end by `$`. More
    of the Engine's regular expressions would let a client keep this manager busy."""
    part = asked.removeprefix("^").removesuffix("$")
    if asked.startswith("^"):
        return name == part if asked.endswith("$") else name.startswith(part)
    return name.endswith(part) if asked.endswith("$") else part in name


def _from_below(found: Json) -> Json:
    """A network of ours as a worker's Engine knows it, under its own name and id."""
    labels = {key: value for key, value in (found.get("Labels") or {}).items() if key != LABEL}
    driver = "overlay" if found.get("Driver") == "swarmpy" else found.get("Driver")
    known = {"Id": found["Labels"][LABEL], "Scope": "swarm", "Driver": driver, "Labels": labels or None}
    return {**found, **known}
