"""Asks the nodes what they have at the sources of writable bind mounts; see plan/volumes/binds.py."""

import asyncio
import logging

from msgspec.structs import replace

from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.manager.volumes.surveyor import INTERVAL, MIN_INTERVAL
from swarmpy.model.commands import ReportBindSources
from swarmpy.model.errors import ClusterError
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Node
from swarmpy.model.streams.bind_sources import INSPECT, Request, Source
from swarmpy.plan.volumes import binds, survey
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids
from swarmpy.streams.calls import call_node
from swarmpy.streams.fan_out import ask_each

logger = logging.getLogger(__name__)


async def run(leader: LeaderContext) -> None:
    """Survey the nodes' bind sources whenever a survey is due, until the leader's term ends."""
    with leader.watch(_concerns) as watch:
        while True:
            request = binds.next_survey(watch.read())
            if request is not None:
                await _survey(leader, request)
                await asyncio.sleep(MIN_INTERVAL)
            await watch.wait(None if request is None else INTERVAL)


def _concerns(old: ClusterState, new: ClusterState) -> bool:
    if old.bind_sources is not new.bind_sources or (new.bind_sources and old.nodes is not new.nodes):
        return True
    if old.nodes is not new.nodes or old.cluster is not new.cluster or old.services is not new.services:
        return any(binds.awaited_paths(new, task) for task in new.unassigned_tasks())
    tasks = filter(None, map(new.tasks.get, changed_ids(old.tasks, new.tasks)))
    return any(binds.awaited_paths(new, task) or task.binds_surveyed for task in tasks if not task.node_id)


async def _survey(leader: LeaderContext, request: ReportBindSources) -> None:
    """Ask the nodes about the requested paths, and record their answers.

    Does nothing until all nodes that must answer are connected. A node that cannot read a path is only
    logged, so that it delays no task.
    """
    nodes = list(filter(survey.must_answer, leader.state.nodes))
    if any(node.status.state is not NodeState.READY for node in nodes):
        return
    sources: dict[str, dict[str, Source]] = {}

    async def inspect(node: Node) -> str:
        query = Request(paths=dict.fromkeys(request.paths, True))
        reply = await call_node(leader.open_stream, node, INSPECT, query)
        sources[node.id] = reply.sources
        return reply.problem

    for node_id, problem in (await ask_each(nodes, inspect)).items():
        logger.warning("cannot ask a node for its bind sources: node=%s error=%s", node_id, problem)
    try:
        await leader.submit(replace(request, sources=sources))
    except ClusterError as error:
        logger.warning("survey of bind sources not recorded: error=%s", error.message)
