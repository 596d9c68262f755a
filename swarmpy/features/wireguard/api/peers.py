"""`/swarmpy/v1/net/peers`: the path between every two nodes."""

from aiohttp import web

from swarmpy.api import lookup, render
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError
from swarmpy.api.render import Json
from swarmpy.api.router import Route
from swarmpy.features.wireguard.plan import peers
from swarmpy.features.wireguard.plan.config import members
from swarmpy.features.wireguard.streams import ask_nodes
from swarmpy.model.network.tunnels import TunnelReport
from swarmpy.model.objects import Node
from swarmpy.ports import ControlPlane
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.fan_out import MAX_ERROR_LENGTH


class PeersApi:
    """The handler for `net peers`."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the route."""
        return [Route("GET", "/swarmpy/v1/net/peers", self.peers)]

    async def peers(self, request: web.Request) -> web.Response:
        """Report the WireGuard path of each pair of nodes, or of the pairs that include ?node=."""
        control = self._context.control()
        state = await control.read_state()
        name = request.query.get("node", "")
        only = lookup.node(state, name) if name else None
        if state.cluster is None or state.cluster.wireguard is None:
            raise HttpError(
                409,
                "this cluster has no WireGuard peers: its underlay is plain. To test its paths, run "
                "'swarmpy net doctor'; to switch, 'swarmpy swarm update --underlay wireguard'",
            )
        return render.json_response(await _report(control, state, only))


async def _report(control: ControlPlane, state: ClusterState, only: Node | None) -> Json:
    """Return the state of each node's tunnel, and the paths of all pairs or of those that include `only`."""
    reports, failures = await ask_nodes(control, state)

    def row(node: Node) -> Json:
        found = reports.get(node.id, TunnelReport(problem=failures.get(node.id, "")))
        return {**_name(node), "backend": found.backend, "error": found.problem[:MAX_ERROR_LENGTH]}

    return {
        "nodes": [row(node) for node, _ in members(state)],
        "pairs": [
            {
                "node": _name(pair.node),
                "peer": _name(pair.peer),
                "path": pair.path,
                "relay": pair.relay and _name(pair.relay),
                "endpoint": pair.endpoint,
                "handshake_seconds": pair.handshake_age,
                "rtt_seconds": pair.rtt,
                "mtu": pair.mtu or None,
            }
            for pair in peers.pairs(state, reports)
            if only is None or only.id in (pair.node.id, pair.peer.id)
        ],
    }


def _name(node: Node) -> Json:
    return {"id": node.id, "name": node.hostname}
