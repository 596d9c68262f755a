"""Collects the nodes' tunnel reports, for `net peers` and `net doctor`."""

from swarmpy.features.wireguard.plan.config import members
from swarmpy.model.calls import Empty
from swarmpy.model.network.tunnels import REPORT, TunnelReport
from swarmpy.model.objects import Node
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.ports import ControlPlane
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import open_call
from swarmpy.streams.fan_out import ask_each


async def ask_nodes(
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
