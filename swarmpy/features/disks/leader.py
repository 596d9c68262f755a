"""The leader's cleanup: expires pushed images, and has each node whose disk is filling remove images.

A node never removes an image on its own, because only the current cluster state tells what is needed.
"""

import asyncio
import logging

from swarmpy.features.disks import streams as disks
from swarmpy.features.disks.plan import needs, pressure
from swarmpy.features.images.port import BlobStore
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.commands import ExpireImages
from swarmpy.model.errors import ClusterError
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Node
from swarmpy.model.streams.disks import PruneParams
from swarmpy.plan.cluster import disk_settings
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.fan_out import ask_each
from swarmpy.streams.task_group import TaskGroup

logger = logging.getLogger(__name__)

MIN_INTERVAL = 1.0
"""Seconds between checks while the cluster state changes."""
MAX_INTERVAL = 60.0
"""Seconds between checks while it does not."""


class DiskKeeper:
    """Runs during one term."""

    def __init__(self, leader: LeaderContext, blobs: BlobStore) -> None:
        self._leader = leader
        self._blobs = blobs
        self._running: set[str] = set()
        self._last: dict[str, tuple[object, float]] = {}
        """By node ID, what its last cleanup was based on, and when it is repeated nevertheless."""

    async def run(self) -> None:
        """Check the cluster state until cancelled."""
        async with TaskGroup() as cleanups:
            while True:
                state = self._leader.state
                is_busy = bool(self._running)
                try:
                    self._start_cleanups(state, cleanups)
                    if needs.expire_pushed(self._leader.now(), state):
                        await self._leader.submit(ExpireImages())
                except ClusterError as error:
                    logger.warning("disk cleanup failed: error=%r", error.message)
                await asyncio.sleep(MIN_INTERVAL)
                timeout = MIN_INTERVAL if is_busy else MAX_INTERVAL  # a cleanup may be out of date by its end
                await self._leader.wait_changed(state.version, timeout=timeout)

    def _start_cleanups(self, state: ClusterState, cleanups: TaskGroup) -> None:
        filling = [node for node in state.nodes.rows.values() if node.description.disk]
        self._last = {node.id: self._last[node.id] for node in filling if node.id in self._last}
        if not filling or not (threshold := disk_settings.threshold(state)):
            return
        needed = needs.on_nodes(state, self._blobs.digests())
        now = asyncio.get_running_loop().time()
        for node in filling:
            basis = (needed, threshold, node.version)
            last, repeat_at = self._last.get(node.id, (None, now))
            is_due = basis != last or now >= repeat_at
            if is_due and node.status.state is NodeState.READY and node.id not in self._running:
                self._last[node.id] = (basis, now + MAX_INTERVAL)
                self._running.add(node.id)
                cleanups.create_task(self._clean(node, threshold, needed), name="disk-cleanup")

    async def _clean(self, node: Node, threshold: int, needed: set[str]) -> None:
        params = PruneParams(below=pressure.low_mark(threshold))
        report = disks.PruneReport()

        async def ask(node: Node) -> str:
            await disks.prune(self._leader.open_stream, node, params, needed, report)
            return next((f"{item.name}: {item.error}" for item in report.removals if item.error), "")

        errors = await ask_each([node], ask)
        self._running.remove(node.id)
        for error in errors.values():
            logger.warning("disk cleanup failed: node=%s error=%r", node.hostname, error)
        if report.removals and report.summary:
            count = len(report.removals)
            freed = report.summary.freed_bytes
            logger.info("disk cleaned up: node=%s removed=%d bytes=%d", node.hostname, count, freed)
