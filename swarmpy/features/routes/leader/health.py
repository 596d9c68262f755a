"""Reads the nodes' findings about routes while there are any, and records what the planner makes of them."""

import asyncio
import logging

from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.errors import ClusterError
from swarmpy.model.objects import Node
from swarmpy.model.streams.route_health import READ, Report
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids
from swarmpy.streams.calls import call_node
from swarmpy.streams.fan_out import ask_each
lazy from swarmpy.features.routes.plan import health

logger = logging.getLogger(__name__)

INTERVAL = 5.0
"""Seconds between surveys."""


async def judge_routes(leader: LeaderContext) -> None:
    """Run until cancelled."""
    reports: dict[str, Report] = {}
    with leader.watch(_may_give_work) as watch:
        while True:
            await watch.wait_until(_has_work)
            reports = await _judge(leader, reports)
            await asyncio.sleep(INTERVAL)


def _has_findings(node: Node | None) -> bool:
    return node is not None and node.description.has_route_findings and is_reachable(node)


def _may_give_work(before: ClusterState, after: ClusterState) -> bool:
    if before.services is not after.services and len(after.route_health):
        return True
    return any(_has_findings(after.nodes.get(key)) for key in changed_ids(before.nodes, after.nodes))


def _has_work(state: ClusterState) -> bool:
    is_open = any(one.ejections or one.failures or one.id not in state.services for one in state.route_health)
    return is_open or any(map(_has_findings, state.nodes))


async def _judge(leader: LeaderContext, previous: dict[str, Report]) -> dict[str, Report]:
    query = health.next_query(leader.state, previous)
    reports: dict[str, Report] = {}

    async def read(node: Node) -> str:
        reports[node.id] = await call_node(leader.open_stream, node, READ, query)
        return ""

    missing = await ask_each(filter(is_reachable, leader.state.nodes), read)
    for command in health.plan(leader.now(), leader.state, health.Survey(query, reports, missing)):
        try:
            await leader.submit(command)
        except ClusterError as error:  # the next survey decides again
            logger.info("route health not recorded: service=%s error=%s", command.health.id, error.message)
    return reports
