"""Reads the nodes' findings about routes while there are any, and records what the planner makes of them."""

import asyncio
import logging
from contextlib import suppress

from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.errors import ClusterError
from swarmpy.model.objects import Node
from swarmpy.model.route_probes import passes
from swarmpy.model.streams.route_health import MAX_PROBE_TIMEOUT, READ, Report
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids
from swarmpy.streams.calls import call_node
from swarmpy.streams.fan_out import ask_each
from swarmpy.streams.task_group import TaskGroup
lazy from swarmpy.features.routes.plan import health
lazy from swarmpy.features.routes.plan.site_probes import SiteProbes
lazy from swarmpy.plan.orchestrator.probes import ProbeOrder
lazy from swarmpy.streams.route_probes import probe_tasks

logger = logging.getLogger(__name__)

INTERVAL = 5.0
"""Seconds between surveys."""


async def judge_routes(leader: LeaderContext) -> None:
    """Run until cancelled."""
    with leader.watch(_may_give_work) as watch:
        await watch.wait_until(_has_work)
        async with TaskGroup() as group:
            judge = _Judge(leader, group)
            while True:
                await judge.survey()
                await judge.pause()
                await watch.wait_until(_has_work)


def _has_findings(node: Node | None) -> bool:
    return node is not None and node.description.has_route_findings and is_reachable(node)


def _may_give_work(before: ClusterState, after: ClusterState) -> bool:
    has_changed = before.services is not after.services or before.route_health is not after.route_health
    if has_changed and len(after.route_health):
        return True
    return any(_has_findings(after.nodes.get(key)) for key in changed_ids(before.nodes, after.nodes))


def _has_work(state: ClusterState) -> bool:
    is_open = any(one.ejections or one.failures or one.id not in state.services for one in state.route_health)
    return is_open or any(map(_has_findings, state.nodes))


class _Judge:
    """Keeps what one survey passes on to the next. Probes run in `group`, so that they delay no survey."""

    def __init__(self, leader: LeaderContext, group: TaskGroup) -> None:
        self._leader = leader
        self._group = group
        self._reports: dict[str, Report] = {}
        self._probes = SiteProbes()
        self._probing: set[str] = set()
        self._has_passed = asyncio.Event()

    async def pause(self) -> None:
        """Wait for the next survey. A probe that passes starts it at once, because that may end a problem."""
        with suppress(TimeoutError):
            async with asyncio.timeout(INTERVAL):
                await self._has_passed.wait()
        self._has_passed.clear()

    async def survey(self) -> None:
        leader = self._leader
        query = health.next_query(leader.state, self._reports, self._probes.results)
        reports = self._reports = {}

        async def read(node: Node) -> str:
            reports[node.id] = await call_node(leader.open_stream, node, READ, query)
            return ""

        missing = await ask_each(filter(is_reachable, leader.state.nodes), read)
        for address, order in self._probes.choose(leader.now(), leader.state, reports).items():
            if address not in self._probing:
                self._probing.add(address)
                self._group.create_task(self._probe(address, order))
        survey = health.Survey(query, reports, missing, self._probes.results)
        for command in health.plan(leader.now(), leader.state, survey):
            try:
                await leader.submit(command)
            except ClusterError as error:  # the next survey decides again
                logger.info(
                    "route health not recorded: service=%s error=%s", command.health.id, error.message
                )

    async def _probe(self, address: str, order: ProbeOrder) -> None:
        statuses = await probe_tasks(self._leader.open_stream, self._leader.state, order, MAX_PROBE_TIMEOUT)
        if address in statuses:
            self._probes.add(self._leader.now(), address, statuses[address])
            if passes(statuses[address]):
                self._has_passed.set()
        self._probing.remove(address)
