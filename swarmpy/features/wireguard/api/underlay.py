"""`/swarmpy/v1/underlay`: whether overlay traffic goes through WireGuard, its settings and its keys."""

from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import plain_errors
from swarmpy.api.router import Route
from swarmpy.model.commands import RotateTunnelKeys, UpdateUnderlay
from swarmpy.model.network.tunnels import Tunnel, UnderlaySpec
from swarmpy.model.objects import Node


class UnderlayApi:
    """Handlers for the underlay."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/swarmpy/v1/underlay", self.inspect),
            Route("POST", "/swarmpy/v1/underlay", self.update),
            Route("POST", "/swarmpy/v1/underlay/rotate-keys", self.rotate_keys),
        ]

    async def inspect(self, _request: web.Request) -> web.Response:
        """Return the settings, a switch that is being checked or has failed, and each node's tunnel."""
        state = await self._context.control().read_state()
        settings = state.cluster.wireguard if state.cluster else None
        change = state.cluster.underlay_change if state.cluster else None
        nodes = (node for node in state.nodes if not node.status.has_left)
        return render.json_response(
            {
                "Mode": "wireguard" if settings and settings.active else "plain",
                **(
                    {"Port": settings.port, "Subnet": settings.subnet, "MTU": settings.mtu}
                    if settings
                    else {}
                ),
                "Change": change and {"Target": change.target, "Errors": change.errors},
                "Nodes": [_node(node, node.tunnel) for node in nodes if node.tunnel],
            }
        )

    async def update(self, request: web.Request) -> web.Response:
        """Apply an `UnderlaySpec`. A switch goes on in the background; the reply is that of `inspect`."""
        spec = body.convert(UnderlaySpec, await body.read_object(request))
        await self._submit(UpdateUnderlay(request_id=self._context.request_id(request), spec=spec))
        return await self.inspect(request)

    async def rotate_keys(self, request: web.Request) -> web.Response:
        """Have every node replace its key. The reply is that of `inspect`."""
        await self._submit(RotateTunnelKeys(request_id=self._context.request_id(request)))
        return await self.inspect(request)

    async def _submit(self, command: UpdateUnderlay | RotateTunnelKeys) -> None:
        with plain_errors():
            await self._context.submit(command)


def _node(node: Node, tunnel: Tunnel) -> dict[str, object]:
    return {
        "ID": node.id,
        "Hostname": node.hostname,
        "State": node.status.state.api_name,
        "Address": tunnel.address,
        "PublicKey": tunnel.public_key,
        "Rotating": bool(tunnel.public_key) and tunnel.public_key == tunnel.retired_key,
        "Endpoint": tunnel.endpoint,
        "MTU": tunnel.mtu,
        "Problem": tunnel.problem,
    }
