"""Nodes whose WireGuard tunnel does not work."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.features.wireguard.plan.config import members
from swarmpy.plan.problem_types import Facts, Problem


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
