"""The leader's loop: keeps a stream to each node with a copy, and commits the planner's decisions."""

import asyncio
import logging

import msgspec

from swarmpy.features.replication.plan import assignments, planner
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.commands import AdvanceReplicas
from swarmpy.model.errors import ClusterError
from swarmpy.model.ids import random_id
from swarmpy.model.streams import replicas as rs
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import Exchange, open_call
from swarmpy.streams.task_group import TaskGroup

logger = logging.getLogger(__name__)

PLAN_INTERVAL = 1.0
"""Seconds between plans while nothing changes. Timeouts and holds need no more precision."""
MIN_INTERVAL = 0.02
"""Minimum seconds between plans, which bounds their cost in a busy cluster."""
RECONNECT_DELAY = 0.5


class Arbiter:
    """Runs during one term. It keeps nothing that a new leader would not hear again from the nodes."""

    def __init__(self, leader: LeaderContext) -> None:
        self._leader = leader
        self._watch = leader.watch(_concerns)
        self._streams: dict[str, asyncio.Task[None]] = {}
        self._reports: dict[str, rs.NodeReport] = {}
        """The latest reports, by node ID."""

    async def run(self) -> None:
        """Plan after each change of the state or of a report."""
        with self._watch:
            async with TaskGroup() as group:
                while True:
                    state = self._watch.read()
                    self._follow(group, assignments.holders(state))
                    await self._advance(state)
                    await asyncio.sleep(MIN_INTERVAL)
                    await self._watch.wait(PLAN_INTERVAL if state.replicated_volumes.rows else None)

    def _follow(self, group: TaskGroup, node_ids: set[str]) -> None:
        for node_id in sorted(self._streams.keys() - node_ids):
            self._streams.pop(node_id).cancel()
            self._reports.pop(node_id, None)
        for node_id in sorted(node_ids - self._streams.keys()):
            self._streams[node_id] = group.create_task(self._keep_stream(node_id), name="replica-stream")

    async def _advance(self, state: ClusterState) -> None:
        """Submit the nodes' reports if the planner would act on them.

        The plan made here is discarded: admission plans again, on the state that the changes are committed
        to.
        """
        if not planner.plan(self._leader.now(), state, self._reports, seed=""):
            return
        try:
            seed = random_id(self._leader.entropy.token)
            await self._leader.submit(AdvanceReplicas(reports=dict(self._reports), seed=seed))
        except ClusterError as error:
            logger.warning("decision on replicated volumes not committed: error=%s", error.message)
        else:
            _log_decisions(state, self._leader.state)

    async def _keep_stream(self, node_id: str) -> None:
        while True:
            try:
                await self._exchange(node_id)
            except* (ClusterError, TimeoutError, msgspec.ValidationError) as errors:
                logger.debug(
                    "stream for replicated volumes ended: node=%s error=%r", node_id, errors.exceptions[0]
                )
            self._reports.pop(node_id, None)
            await asyncio.sleep(RECONNECT_DELAY)

    async def _exchange(self, node_id: str) -> None:
        state = self._leader.state
        if (node := state.nodes.get(node_id)) is None:
            return
        first = assignments.for_node(state, node_id)
        async with (
            open_call(self._leader.open_stream, node, rs.SYNC, first) as stream,
            TaskGroup() as group,
        ):
            group.create_task(self._send_assignments(stream, node_id, first))
            while True:
                stream.extend()
                if (report := await stream.reply()) != self._reports.get(node_id):
                    self._reports[node_id] = report
                    self._watch.wake()

    async def _send_assignments(
        self, stream: Exchange[rs.NodeReport], node_id: str, sent: rs.Assignments
    ) -> None:
        loop = asyncio.get_running_loop()
        due_at = loop.time() + rs.KEEPALIVE
        with self._leader.watch(_concerns_assignments) as watch:
            while True:
                latest = assignments.for_node(watch.read(), node_id)
                if latest != sent or loop.time() >= due_at:
                    await stream.send(rs.SYNC.encode_request(latest))
                    sent = latest
                    due_at = loop.time() + rs.KEEPALIVE
                await watch.wait(max(due_at - loop.time(), MIN_INTERVAL))


def _log_decisions(old: ClusterState, new: ClusterState) -> None:
    for volume in new.replicated_volumes:
        before = old.replicated_volumes.get(volume.id)
        if before is None or before.epoch != volume.epoch:
            logger.info(
                "replicated volume changed: volume=%s epoch=%d phase=%s step=%s primary=%s current=%s",
                volume.name,
                volume.epoch,
                volume.phase,
                volume.step or "none",
                volume.copies[0].node_name if volume.copies else "none",
                ",".join(copy.node_name for copy in volume.copies if copy.current) or "none",
            )


def _concerns(old: ClusterState, new: ClusterState) -> bool:
    return bool(new.replicated_volumes.rows) or old.services is not new.services or old.nodes is not new.nodes


def _concerns_assignments(old: ClusterState, new: ClusterState) -> bool:
    return old.replicated_volumes is not new.replicated_volumes or old.nodes is not new.nodes
