"""Has the nodes send the readiness probe to their running tasks."""

from swarmpy.model.objects import Node
from swarmpy.model.streams.route_health import PROBE, ProbeRequest
from swarmpy.plan.orchestrator.probes import ProbeOrder, best_status
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import OpenStream, call_node
from swarmpy.streams.fan_out import ask_nodes


async def probe_tasks(
    open_stream: OpenStream, state: ClusterState, order: ProbeOrder, timeout: float
) -> dict[str, int]:
    """Return each route's best HTTP status, or 0 for no answer. It lacks what no node has reported."""
    statuses: dict[str, int] = {}

    async def probe(node: Node, tasks: tuple[str, ...]) -> str:
        for key in tasks:
            reply = await call_node(open_stream, node, PROBE, ProbeRequest(key, order.routes, timeout))
            for route in reply.statuses.keys() & order.routes:
                statuses[route] = best_status((reply.statuses[route], statuses.get(route, 0)))
        return ""

    if order.routes:
        await ask_nodes(state, order.tasks, probe)
    return statuses
