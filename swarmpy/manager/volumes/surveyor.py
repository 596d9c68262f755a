"""Asks the nodes which of them has the volumes that tasks wait for; see plan/volumes/survey.py."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

from msgspec.structs import replace

from swarmpy.manager.store import Store
from swarmpy.model.commands import AnyCommand, ReportSurvey, Result
from swarmpy.model.errors import ClusterError
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Node
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.plan.volumes import survey
from swarmpy.state.snapshot import ClusterState
from swarmpy.state.table import changed_ids
from swarmpy.streams.volume_copy import OpenStream, find_volumes

logger = logging.getLogger(__name__)

INTERVAL = 10.0
"""Seconds between surveys while a task with volumes is pending. A user may create one, or a node rejoin."""
MIN_INTERVAL = 0.1
"""Minimum seconds between surveys, which bounds their cost while many services are created."""
MAX_CONCURRENT = 32
"""Nodes that are asked at once."""


class VolumeSurveyor:
    """Runs during one term, and does nothing while no task waits."""

    def __init__(
        self, store: Store, open_stream: OpenStream, submit: Callable[[AnyCommand], Awaitable[Result]]
    ) -> None:
        self._store, self._open_stream, self._submit = store, open_stream, submit
        self._wake, self._limit = asyncio.Event(), asyncio.Semaphore(MAX_CONCURRENT)
        self._is_due = False

    async def run(self) -> None:
        """Survey whenever one is due."""
        unwatch = self._store.watch(self._on_change)
        try:
            while True:
                self._wake.clear()
                request = survey.next_survey(self._store.state)
                self._is_due = request is not None
                if request is not None:
                    await self._survey(request)
                    await asyncio.sleep(MIN_INTERVAL)
                with suppress(TimeoutError):
                    async with asyncio.timeout(INTERVAL if self._is_due else None):
                        await self._wake.wait()
        finally:
            unwatch()

    def _on_change(self, old: ClusterState, new: ClusterState) -> None:
        needed = survey.awaited_names if self._is_due else survey.surveyed_names
        tasks = filter(None, map(new.tasks.get, changed_ids(old.tasks, new.tasks)))
        may_differ = old.nodes is not new.nodes or old.volumes is not new.volumes
        if (self._is_due and may_differ and _is_awaited(new)) or any(needed(new, task) for task in tasks):
            self._wake.set()

    async def _survey(self, request: ReportSurvey) -> None:
        nodes = list(filter(survey.must_answer, self._store.state.nodes))
        if any(node.status.state is not NodeState.READY for node in nodes):
            return
        answers = await asyncio.gather(*(self._ask(node, request.names) for node in nodes))
        volumes = {node.id: found for node, found in zip(nodes, answers, strict=True) if found is not None}
        try:
            await self._submit(replace(request, volumes=volumes))
        except ClusterError as error:
            logger.warning("volume survey not recorded: error=%s", error.message)

    async def _ask(self, node: Node, names: tuple[str, ...]) -> tuple[LocalVolume, ...] | None:
        try:
            async with self._limit:
                found = await find_volumes(self._open_stream, node, survey=names)
        except ClusterError as error:
            logger.warning(
                "cannot ask a node for its volumes: node=%s error=%s", node.hostname, error.message
            )
            return None
        return tuple(volume for volume in found if volume.name in names)


def _is_awaited(state: ClusterState) -> bool:
    return any(survey.awaited_names(state, task) for task in state.unassigned_tasks())
