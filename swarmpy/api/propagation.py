"""Whether a change has taken effect everywhere: in each node's network and proxy, and in the history."""

from collections.abc import Sequence

from swarmpy.api import render
from swarmpy.model.calls import Empty
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Node, Service
from swarmpy.model.streams.traffic import PROXY_STATUS
from swarmpy.plan.dependencies.conditions import awaits_promotion
from swarmpy.plan.diagnostics import release_outcome
from swarmpy.plan.releases import history
from swarmpy.ports import ControlPlane
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import call_node
from swarmpy.streams.fan_out import ask_each


async def status(
    now: int, control: ControlPlane, state: ClusterState, services: Sequence[Service], version: int
) -> render.Json:
    """Report what has yet to follow the cluster state of `version`, in which the services had converged."""
    nodes = [node for node in state.nodes if node.status.state is not NodeState.DOWN]
    applied = await control.applied_versions(version)
    behind = [node for node in nodes if applied.get(node.id, 0) < version]
    failing: dict[str, str] = {}
    if not behind and any(service.view.routes for service in services):
        failing = await _failing_proxies(control, nodes)
    return {
        "version": version,
        "nodes": len(nodes),
        "behind": sorted(node.hostname for node in behind),
        "failing_proxies": {state.nodes[key].hostname: error for key, error in sorted(failing.items())},
        "ending_releases": _ending_releases(now, state, services),
    }


async def _failing_proxies(control: ControlPlane, nodes: list[Node]) -> dict[str, str]:
    """Return the problem that each node reports of its proxy.

    Acknowledgements cover neither certificates nor a proxy that does not start, so the nodes are asked.
    """

    async def ask(node: Node) -> str:
        return (await call_node(control.open_stream, node, PROXY_STATUS, Empty())).problem

    return await ask_each(nodes, ask)


def _ending_releases(now: int, state: ClusterState, services: Sequence[Service]) -> list[str]:
    """Return the stacks whose running release waits for nothing but these services and the leader."""
    own = {service.name for service in services if not awaits_promotion(now, state, service)}
    ending = []
    for stack in sorted({history.stack_of(service) for service in services} - {""}):
        if (release := history.latest(state, stack)) is not None and release.state == "running":
            if release.route_check and release.route_check.reason:  # a suspicion can last for minutes
                continue
            verdicts = release_outcome.judge_services(now, state, release)
            if own.issuperset(name for name, verdict in verdicts.items() if verdict.state == "running"):
                ending.append(stack)
    return ending
