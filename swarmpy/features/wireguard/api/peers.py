"""Collects the nodes' tunnel reports, for `net peers` and `net doctor`."""

from __future__ import annotations

from swarmpy.api.render import Json
from swarmpy.features.wireguard.plan import peers
from swarmpy.features.wireguard.plan.config import members
from swarmpy.model.calls import Empty
from swarmpy.model.network.diagnostics import Finding
from swarmpy.model.network.tunnels import REPORT, TunnelReport
from swarmpy.model.objects import Node
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.ports import ControlPlane
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import open_call
from swarmpy.streams.fan_out import MAX_ERROR_LENGTH, ask_each


async def report(control: ControlPlane, state: ClusterState, only: Node | None) -> Json:
    """Return the state of each node's tunnel, and the paths of all pairs or of those that include `only`."""
    reports, failures = await _ask_nodes(control, state)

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


async def findings(control: ControlPlane, state: ClusterState, port: int) -> list[Finding]:
    """Return the tunnel's findings for `net doctor`."""
    reports, _ = await _ask_nodes(control, state)
    return sorted(peers.findings(state, reports, port))


def _name(node: Node) -> Json:
    return {"id": node.id, "name": node.hostname}


async def _ask_nodes(
    control: ControlPlane, state: ClusterState
) -> tuple[dict[str, TunnelReport], dict[str, str]]:
    """Return the reports, and why the other nodes gave none, by node ID."""
    reports: dict[str, TunnelReport] = {}

    async def ask(node: Node) -> str:
        if not is_reachable(node):
            return f"node {node.hostname} is down"
        async with open_call(control.open_stream, node, REPORT, Empty()) as stream:
            await stream.send({})
            reports[node.id] = await stream.reply()
        return ""

    return reports, await ask_each((node for node, _ in members(state)), ask)
