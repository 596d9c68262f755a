"""Nodes whose WireGuard tunnel does not work, or that need one."""

from collections.abc import Iterator

from swarmpy.features.wireguard.plan.addresses import is_public
from swarmpy.features.wireguard.plan.config import members
from swarmpy.model.network.tunnels import DEFAULT_PORT
from swarmpy.plan.problem_types import Facts, Problem
from swarmpy.plan.problems.risks import of_cluster
from swarmpy.plan.volumes.waits import listed


def tunnel_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the nodes that cannot set the tunnel up, or that reach no manager through it."""
    for node, tunnel in members(facts.state):
        if tunnel.active and tunnel.problem:
            yield Problem(
                kind="tunnel",
                subject=node.id,
                name=node.hostname,
                severity="critical",
                label="No tunnel",
                detail=tunnel.problem,
                fix="see 'swarmpy net doctor', and drain the node until its tasks can reach the others",
                link=f"nodes/{node.id}",
                node_id=node.id,
            )


def cleartext(facts: Facts) -> Iterator[Problem]:
    """Yield a risk if nodes talk over public addresses without WireGuard."""
    nodes = [node for node in facts.state.nodes if not node.status.has_left]
    exposed = sorted(node.hostname for node in nodes if is_public(node) and not node.tunnel_address)
    if exposed and len(nodes) > 1:
        detail = f"the services' traffic crosses the public addresses of {listed(exposed)} in cleartext"
        fix = (
            f"open {DEFAULT_PORT}/udp between the nodes, and run 'swarmpy swarm update --underlay wireguard'"
        )
        yield of_cluster("cleartext", "warning", "Traffic between nodes is not encrypted", detail, fix)
