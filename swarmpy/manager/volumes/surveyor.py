"""Asks the nodes which of them has the volumes that tasks wait for; see plan/volumes/survey.py."""

import asyncio
import logging

from msgspec.structs import replace

from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.commands import ReportSurvey
from swarmpy.model.errors import ClusterError
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Node
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.plan.volumes import survey
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids
from swarmpy.streams.volume_copy import find_volumes

logger = logging.getLogger(__name__)

INTERVAL = 10.0
"""Seconds between surveys while a task with volumes is pending. A user may create one, or a node rejoin."""
MIN_INTERVAL = 0.1
"""Minimum seconds between surveys, which bounds their cost while many services are created."""
MAX_CONCURRENT = 32
"""Nodes that are asked at once."""


class VolumeSurveyor:
    """Runs during one term, and does nothing while no task waits."""

    def __init__(self, leader: LeaderContext) -> None:
        self._leader = leader
        self._limit = asyncio.Semaphore(MAX_CONCURRENT)
        self._is_due = False

    async def run(self) -> None:
        """Survey whenever one is due."""
        with self._leader.watch(self._concerns) as watch:
            while True:
                request = survey.next_survey(watch.read())
                self._is_due = request is not None
                if request is not None:
                    await self._survey(request)
                    await asyncio.sleep(MIN_INTERVAL)
                await watch.wait(INTERVAL if self._is_due else None)

    def _concerns(self, old: ClusterState, new: ClusterState) -> bool:
        needed = survey.awaited_names if self._is_due else survey.surveyed_names
        tasks = filter(None, map(new.tasks.get, changed_ids(old.tasks, new.tasks)))
        may_differ = old.nodes is not new.nodes or old.volumes is not new.volumes
        return (self._is_due and may_differ and _is_awaited(new)) or any(needed(new, task) for task in tasks)

    async def _survey(self, request: ReportSurvey) -> None:
        nodes = list(filter(survey.must_answer, self._leader.state.nodes))
        if any(node.status.state is not NodeState.READY for node in nodes):
            return
        answers = await asyncio.gather(*(self._ask(node, request.names) for node in nodes))
        volumes = {node.id: found for node, found in zip(nodes, answers, strict=True) if found is not None}
        try:
            await self._leader.submit(replace(request, volumes=volumes))
        except ClusterError as error:
            logger.warning("volume survey not recorded: error=%s", error.message)

    async def _ask(self, node: Node, names: tuple[str, ...]) -> tuple[LocalVolume, ...] | None:
        try:
            async with self._limit:
                found = await find_volumes(self._leader.open_stream, node, survey=names)
        except ClusterError as error:
            logger.warning(
                "cannot ask a node for its volumes: node=%s error=%s", node.hostname, error.message
            )
            return None
        return tuple(volume for volume in found if volume.name in names)


def _is_awaited(state: ClusterState) -> bool:
    return any(survey.awaited_names(state, task) for task in state.unassigned_tasks())
