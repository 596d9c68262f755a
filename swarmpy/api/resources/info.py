"""GET /info: the Engine's response with its `Swarm` section replaced."""

from typing import Any

import msgspec
from aiohttp import web

from swarmpy import __version__
from swarmpy.api import render
from swarmpy.api.context import ApiContext, restricted_user
from swarmpy.api.engine_client import ENGINE_UNAVAILABLE, EngineUnavailableError
from swarmpy.api.errors import HttpError, error_response
from swarmpy.api.proxy.forward import forward_to_engine, to_response
from swarmpy.api.router import Route
from swarmpy.model import decoding
from swarmpy.model.errors import ClusterError
from swarmpy.plan.access.roles import READ

TWO_MANAGERS_WARNING = (
    "WARNING: Running Swarm in a two-manager configuration. This configuration provides\n"
    "         no fault tolerance, and poses a high risk to lose control over the cluster.\n"
    "         Refer to https://docs.docker.com/engine/swarm/admin_guide/ to configure the\n"
    "         Swarm for fault-tolerance."
)
LIVE_RESTORE_WARNING = (
    'WARNING: restarting this node\'s Docker Engine stops its containers. Set "live-restore": true in\n'
    "         /etc/docker/daemon.json and reload the Engine (systemctl reload docker)."
)
INFO_TIMEOUT = 30.0
PUBLIC_FIELDS = ("Name", "ServerVersion", "OSType", "Architecture")


class InfoApi:
    """Handlers for /info and /version."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [Route("GET", "/info", self.info, READ), Route("GET", "/version", self.version, READ)]

    async def version(self, request: web.Request) -> web.Response:
        """GET /version, for the clients whose other requests are not tunnelled to the Engine."""
        return to_response(await forward_to_engine(self._context, request, path="/version"))

    async def info(self, request: web.Request) -> web.Response:
        """GET /info. If the Engine is down, return the `Swarm` section with a warning."""
        try:
            path = await self._context.engine_path(request)
            reply = await self._context.engine.request("GET", path, timeout=INFO_TIMEOUT)
            if reply.status != 200:
                return web.Response(status=reply.status, body=reply.body, content_type="application/json")
            result = decoding.from_json(reply.body, dict[str, Any])
        except EngineUnavailableError as error:
            result = {
                "Name": "",
                "ServerVersion": "",
                "ServerErrors": [ENGINE_UNAVAILABLE.format(reason=error)],
            }
            result["Warnings"] = list(result["ServerErrors"])
        except msgspec.DecodeError as error:
            return error_response(500, f"the Docker Engine returned invalid JSON for GET /info: {error}")
        if restricted_user():  # the rest describes the node, and can name its proxies with their passwords
            result = {key: result[key] for key in PUBLIC_FIELDS if key in result}
        if engine_state := (result.get("Swarm") or {}).get("LocalNodeState"):
            result["SwarmpyEngineSwarmState"] = engine_state
        result["Swarm"] = await self.swarm_info()
        if result["Swarm"].get("Managers") == 2:
            result["Warnings"] = [*(result.get("Warnings") or []), TWO_MANAGERS_WARNING]
        if result["Swarm"]["LocalNodeState"] == "active" and result.get("LiveRestoreEnabled") is False:
            result["Warnings"] = [*(result.get("Warnings") or []), LIVE_RESTORE_WARNING]
        return render.json_response(result)

    async def swarm_info(self) -> render.Json:
        """Return the `Swarm` section: this node's state and, on managers, the cluster without its tokens."""
        view = self._context.local.view()
        remote = [{"NodeID": key, "Addr": address} for key, address in view.managers]
        result: render.Json = {
            "NodeID": view.node_id,
            "NodeAddr": view.address,
            "SwarmpyVersion": __version__,
            **({"SwarmpyBalancer": view.balancer} if view.balancer else {}),
            **view.info,
            "LocalNodeState": view.state,
            "ControlAvailable": view.is_manager and self._context.local.control is not None,
            "Error": view.error,
            "RemoteManagers": remote or None,
        }
        if not result["ControlAvailable"] or view.error:
            return result
        try:
            state = await self._context.control().read_state()
        except ClusterError as rejection:
            return {**result, "Error": rejection.message}
        except HttpError as error:  # this node just stopped being a manager
            return {**result, "Error": error.message, "ControlAvailable": False}
        result["Nodes"] = len(state.nodes)
        result["Managers"] = sum(bool(node.manager_address) for node in state.nodes)
        if state.cluster is not None:
            result["Cluster"] = render.cluster(state.cluster)
            if state.cluster.api is not None and state.cluster.api.port:
                result["SwarmpyApiPort"] = state.cluster.api.port
        return result
