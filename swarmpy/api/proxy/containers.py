"""Standalone containers on cluster networks: `docker run --network` and `docker network connect`.

A request that names a cluster network first gets its attachments from the leader, and is then rewritten and
forwarded to the Engine. Other requests are forwarded unchanged.
"""

import asyncio
import logging
from contextlib import suppress
from typing import Any
from urllib.parse import quote

import msgspec
from aiohttp import web

from swarmpy.api import filters, lookup, render
from swarmpy.api import request as body
from swarmpy.api.audit import UNAUDITED
from swarmpy.api.context import ApiContext, shielded
from swarmpy.api.engine_client import EngineResponse
from swarmpy.api.errors import HttpError, error_text
from swarmpy.api.proxy import endpoints
from swarmpy.api.proxy.backing_networks import (
    DETACH_TIMEOUT,
    NETWORK_LABEL,
    all_backing_networks,
    backing_networks,
)
from swarmpy.api.proxy.forward import engine_get, forward_to_engine, to_response
from swarmpy.api.router import Route
from swarmpy.model import decoding
from swarmpy.model.errors import ClusterError, FailedPrecondition, NotFound, Unavailable
from swarmpy.model.objects import Attachment, StandaloneContainer
from swarmpy.plan.access.roles import READ_VALUES
from swarmpy.plan.agent.network import private_networks
from swarmpy.plan.agent.network.endpoints import LocalNetwork
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.ports import AttachRequest

log = logging.getLogger("swarmpy.api")

Json = dict[str, Any]


class ContainerProxy:
    """Handlers for container requests that may involve cluster networks."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("POST", "/containers/create", self.create, audit=UNAUDITED),
            Route("GET", "/containers/json", self.list),
            Route("GET", "/containers/{id}/json", self.inspect, READ_VALUES),
            Route("POST", "/networks/{id}/connect", self.connect, audit=UNAUDITED),
            Route("POST", "/networks/{id}/disconnect", self.disconnect, audit=UNAUDITED),
        ]

    # ------------------------------------------------------------ handlers

    async def create(self, request: web.Request) -> web.Response:
        """POST /containers/create."""
        data = await request.read()
        raw = _parse_object(data)
        requested = endpoints.requested_networks(raw) if self._in_swarm else {}
        cluster_networks = {
            item: resolved for item in requested if (resolved := await self._resolve_network(item))
        }
        if not cluster_networks:
            return to_response(await self._forward(request, data))
        # Finish or roll back even if the client disconnects.
        return await shielded(self._create(request, raw, requested, cluster_networks))

    async def _create(
        self, request: web.Request, raw: Json, asked: dict[str, Json], cluster_networks: dict[str, str]
    ) -> web.Response:
        attachments = [
            _with_network_id(endpoints.to_attachment(one, asked[one]), resolved)
            for one, resolved in cluster_networks.items()
        ]
        if raw.get("MacAddress"):
            endpoints.to_attachment(next(iter(cluster_networks)), {"MacAddress": raw["MacAddress"]})
        hostname = raw.get("Hostname")
        attach_request = AttachRequest(
            standalone_id=self._context.new_id(),
            networks=tuple(attachments),
            name=request.query.get("name", "").lstrip("/"),
            hostname=hostname if isinstance(hostname, str) else "",
        )
        try:
            standalone, local_networks = await self._attach(attach_request, next(iter(cluster_networks)))
        except NotFound:
            # Unknown network: let the Engine return its own error.
            return to_response(await self._forward(request, await request.read()))
        succeeded = False
        try:
            payload = msgspec.json.encode(
                endpoints.rewrite_create(raw, standalone, local_networks, cluster_networks)
            )
            reply = await self._forward(request, payload)
            succeeded = reply.status < 300
        finally:
            self._context.local.finish_attach(standalone.id)
            if not succeeded:
                await self._detach(standalone.id)
        return to_response(reply)

    async def list(self, request: web.Request) -> web.Response:
        """GET /containers/json, with cluster network IDs in both the filter and the response."""
        path = ""
        query = filters.parse(request.query.get("filters", ""))
        if "network" in query:
            networks = query.get("network")
            names = [
                str(item["Name"])
                for item in await all_backing_networks(self._context)
                if item["Labels"][NETWORK_LABEL].startswith(networks)
                or private_networks.cluster_name(item["Name"]) in networks
            ]
            text = filters.encode({**query.by_key, "network": (*networks, *names)})
            path = str(request.rel_url.update_query(filters=text))
        reply = await self._forward(request, path=path)
        if reply.status == 200:
            found = decoding.from_json(reply.body, list[Json])
            changed = [endpoints.rewrite_inspect(item) for item in found]
            if any(changed):
                return render.json_response(found)
        return to_response(reply)

    async def inspect(self, request: web.Request) -> web.Response:
        """GET /containers/{id}/json, with cluster network IDs in the response."""
        reply = await self._forward(request)
        if reply.status == 200:
            found = _parse_object(reply.body)
            if endpoints.rewrite_inspect(found):
                return render.json_response(found)
        return to_response(reply)

    async def connect(self, request: web.Request) -> web.Response:
        """POST /networks/{id}/connect."""
        data = await request.read()
        reference = request.match_info["id"]
        raw = _parse_object(data)
        resolved = await self._resolve_network(reference) if self._in_swarm else ""
        if not resolved:
            return to_response(await self._forward(request, data))
        container = await self._find_container(raw)
        if container is None:
            return to_response(await self._forward(request, data))
        return await shielded(self._connect(request, raw, resolved, container))

    async def _connect(self, request: web.Request, raw: Json, resolved: str, container: Json) -> web.Response:
        reference = request.match_info["id"]
        config = raw.get("EndpointConfig")
        config = config if isinstance(config, dict) else {}
        name = str(container.get("Name", "")).lstrip("/")
        attach_request = AttachRequest(
            standalone_id=endpoints.owner_id(container) or self._context.new_id(),
            networks=(_with_network_id(endpoints.to_attachment(reference, config), resolved),),
            name=name,
            container_id=str(container["Id"]),
            hostname=str((container.get("Config") or {}).get("Hostname") or ""),
        )
        try:
            standalone, local_networks = await self._attach(attach_request, reference)
        except NotFound:
            return to_response(await self._forward(request, await request.read()))
        succeeded = False
        attachment: Attachment | None = None
        try:
            attachment = endpoints.find_attachment(standalone, local_networks, resolved)
            if attachment is None:
                raise HttpError(500, f"network {reference} was removed during the request")
            network = local_networks[attachment.network_id]
            if network.name in ((container.get("NetworkSettings") or {}).get("Networks") or {}):
                succeeded = True
                raise HttpError(403, f"endpoint with name {name} already exists in network {network.name}")
            settings = endpoints.endpoint_config(
                config, standalone, attachment, network, isolated=network.internal
            )
            payload = {**raw, "EndpointConfig": settings}
            reply = await self._forward(
                request, msgspec.json.encode(payload), self._backing_path(request, network.name)
            )
            succeeded = reply.status < 300
        finally:
            self._context.local.finish_attach(standalone.id)
            if not succeeded and attachment is not None:
                await self._detach(standalone.id, attachment.network_id)
        return to_response(reply)

    async def disconnect(self, request: web.Request) -> web.Response:
        """POST /networks/{id}/disconnect."""
        data = await request.read()
        backing = await self._find_backing_network(request.match_info["id"])
        if backing is None:
            return to_response(await self._forward(request, data))
        container = await self._find_container(_parse_object(data))
        reply = await self._forward(request, data, self._backing_path(request, str(backing["Name"])))
        if reply.status < 300 and container is not None:
            standalone_id = endpoints.owner_id(container)
            if standalone_id:
                await self._detach(standalone_id, str(backing["Labels"][NETWORK_LABEL]))
        return to_response(reply)

    # ------------------------------------------------------------ cluster

    @property
    def _in_swarm(self) -> bool:
        return self._context.local.view().state not in ("inactive", "locked")

    async def _attach(
        self, attach_request: AttachRequest, reference: str
    ) -> tuple[StandaloneContainer, dict[str, LocalNetwork]]:
        """Request attachments from the leader. Raises NotFound for an unknown network, or Docker's HttpError.

        A static IP is retried for DETACH_TIMEOUT, because a container that was just removed may still hold
        it.
        """
        clock = asyncio.get_running_loop().time
        has_static_ip = any(attachment.addresses for attachment in attach_request.networks)
        deadline = clock() + (DETACH_TIMEOUT if has_static_ip else 0.0)
        while True:
            try:
                standalone, local_networks = await self._context.local.attach(attach_request)
                return standalone, dict(local_networks)
            except NotFound, Unavailable:
                raise
            except ClusterError as error:
                if clock() >= deadline or not isinstance(error, FailedPrecondition):
                    text = f"Could not attach to network {reference}: {error_text(error)}"
                    raise HttpError(500, text) from None
            await asyncio.sleep(DETACH_TIMEOUT / 10)

    async def _detach(self, standalone_id: str, *networks: str) -> None:
        """Release attachments. If the leader is unavailable, the agent releases them later."""
        try:
            await self._context.local.detach(standalone_id, networks)
        except ClusterError as error:
            log.info("container detach deferred: error=%s", error)

    async def _resolve_network(self, reference: str) -> str:
        """Return the cluster network ID or name to request, or "" if the network is local or known not to
        exist.
        """
        reply = await engine_get(self._context, f"/networks/{quote(reference, safe='')}")
        found = _parse_object(reply.body) if reply.status == 200 else None
        if found and NETWORK_LABEL in (found.get("Labels") or {}):
            return str(found["Name"])
        if found and reference in (found["Name"], found["Id"]):
            return ""
        if self._context.local.control is None:  # a worker cannot look it up
            return "" if found else reference
        state = await self._context.control().read_state()
        with suppress(HttpError):
            return lookup.network(state, reference).id
        return ""

    async def _find_backing_network(self, reference: str) -> Json | None:
        """Return the Engine network that backs a cluster network, by either's name or ID, or None."""
        reply = await engine_get(self._context, f"/networks/{quote(reference, safe='')}")
        if reply.status == 200:
            found = _parse_object(reply.body)
            return found if NETWORK_LABEL in (found.get("Labels") or {}) else None
        matching = [
            item
            for item in await backing_networks(self._context)
            if item["Labels"][NETWORK_LABEL].startswith(reference)
        ]
        return matching[0] if len(matching) == 1 else None

    async def _find_container(self, raw: Json) -> Json | None:
        """Return the container named in the request, or None if it is unknown. Raises HttpError for a
        task.
        """
        reference = raw.get("Container")
        if not isinstance(reference, str) or not reference:
            return None
        reply = await engine_get(self._context, f"/containers/{quote(reference, safe='')}/json")
        if reply.status != 200:
            return None
        found = _parse_object(reply.body)
        if TASK_LABEL in ((found.get("Config") or {}).get("Labels") or {}):
            raise HttpError(
                403,
                f"container {reference} is a swarm task: change its service's networks instead, with "
                "'service update --network-add' or '--network-rm'",
            )
        return found

    # ------------------------------------------------------------ Engine

    @staticmethod
    def _backing_path(request: web.Request, network: str) -> str:
        """Return the request's path, rewritten for the backing network `network`."""
        version = request.match_info.get("version")
        verb = request.path.rsplit("/", 1)[1]
        return f"{f'/v{version}' if version else ''}/networks/{quote(network, safe='')}/{verb}"

    async def _forward(self, request: web.Request, data: bytes = b"", path: str = "") -> EngineResponse:
        return await forward_to_engine(self._context, request, data, path)


def _with_network_id(attachment: Attachment, resolved: str) -> Attachment:
    return msgspec.structs.replace(attachment, network_id=resolved)


def _parse_object(data: bytes) -> Json:
    """Parse a JSON object. Return {} if it is invalid, leaving the error to the Engine."""
    try:
        return body.parse_object(data)
    except HttpError:
        return {}
