"""The leader's loop: advances the checkpoints, and has their nodes take the steps that are due.

It keeps nothing that a new leader would need. That one asks for the same step again.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress

import msgspec

from swarmpy.features.checkpoints.plan import lifecycle, steps, storing
from swarmpy.features.snapshots.port.restic import Restic
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.commands import AdvanceCheckpoint
from swarmpy.model.errors import ClusterError, Unavailable
from swarmpy.model.objects import Checkpoint, Node, VolumeRestore
from swarmpy.model.streams.checkpoints import STEP, Outcome, Step
from swarmpy.model.streams.volumes import ImportParams
from swarmpy.plan.releases import local_copies
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import open_call
from swarmpy.streams.task_group import TaskGroup
from swarmpy.streams.volume_copy import expect
lazy from swarmpy.features.snapshots.leader.restore_source import staged

logger = logging.getLogger(__name__)

MIN_INTERVAL, MAX_INTERVAL = 0.05, 10.0
"""Seconds between passes while there is a checkpoint."""
RETRY_DELAYS = (0.0, 1.0, 2.0, 4.0)
"""Seconds before each attempt at a step. After the last, its error is recorded."""
UPLOAD_WAIT = 20.0
"""Seconds for which the old task serves on while the snapshot before the release is stored."""


class Driver:
    """Runs during one term."""

    def __init__(self, leader: LeaderContext, restic: Callable[[], Restic]) -> None:
        self._restic = restic
        self._leader = leader
        self._watch = leader.watch(lambda old, new: bool(old.checkpoints.rows or new.checkpoints.rows))
        self._jobs: dict[tuple[str, Step], asyncio.Task[None]] = {}

    async def run(self) -> None:
        """Work until the term ends."""
        with self._watch:
            async with TaskGroup() as group:
                while True:
                    state = self._watch.read()
                    for checkpoint in state.checkpoints:
                        if lifecycle.advance(self._leader.now(), state, checkpoint):
                            await self._submit(AdvanceCheckpoint(id=checkpoint.id))
                    self._reconcile(group, self._leader.state)
                    await asyncio.sleep(MIN_INTERVAL)
                    await self._watch.wait(MAX_INTERVAL if state.checkpoints.rows else None)

    def _reconcile(self, group: TaskGroup, state: ClusterState) -> None:
        running = {key: job for key, job in self._jobs.items() if not job.done()}
        self._jobs = {}
        for checkpoint in state.checkpoints:
            step = steps.due(state, checkpoint)
            if step is None:
                continue
            job = running.pop((checkpoint.id, step), None)
            if job is None:
                work = self._carry_out(checkpoint, state.nodes[checkpoint.node_id], step)
                job = group.create_task(work, name="checkpoint")
                job.add_done_callback(lambda _: self._watch.wake())
            self._jobs[checkpoint.id, step] = job
        for job in running.values():
            job.cancel()

    async def _carry_out(self, checkpoint: Checkpoint, node: Node, step: Step) -> None:
        if step.action == "precopy":
            with suppress(TimeoutError):
                async with asyncio.timeout(UPLOAD_WAIT):
                    await self._leader.wait_until(lambda state: not storing.is_uploading(state, checkpoint))
            if storing.would_mix_instants(self._leader.state, checkpoint):
                refusal = "the copy from before the release is not stored yet, and a rollback needs it"
                await self._submit(AdvanceCheckpoint(id=checkpoint.id, step=step, refusal=refusal))
                return
        error = ""
        for delay in RETRY_DELAYS:
            await asyncio.sleep(delay)
            try:
                refusal = await self._take(checkpoint, node, step)
            except ClusterError as failure:
                error = failure.message
            except TimeoutError, msgspec.ValidationError:
                error = f"node {node.hostname} gave no valid answer"
            else:
                await self._submit(AdvanceCheckpoint(id=checkpoint.id, step=step, refusal=refusal))
                return
        if error != checkpoint.reason:
            logger.warning(
                "checkpoint step failed: service=%s step=%s error=%s", checkpoint.service, step.action, error
            )
        await self._submit(AdvanceCheckpoint(id=checkpoint.id, step=step, error=error))

    async def _take(self, checkpoint: Checkpoint, node: Node, step: Step) -> str:
        """Return why the node refuses the step, or "". Copies that it lacks come from their snapshot."""
        checkpoint = self._leader.state.checkpoints.get(checkpoint.id) or checkpoint
        outcome = await self._call(node, storing.for_call(self._leader.state, checkpoint, step))
        if outcome.missing:
            for restore in checkpoint.stored:
                if restore.name in outcome.missing:
                    await self._fetch(node, restore, checkpoint.number)
            outcome = await self._call(node, storing.for_call(self._leader.state, checkpoint, step))
        if outcome.missing:
            raise Unavailable("the copy was removed again, because the node's disk is full")
        return outcome.refusal

    async def _call(self, node: Node, step: Step) -> Outcome:
        async with open_call(self._leader.open_stream, node, STEP, step) as call:
            while not (outcome := await call.reply()).end:
                call.extend()
            return outcome

    async def _fetch(self, node: Node, restore: VolumeRestore, number: int) -> None:
        restic = self._restic().in_cluster(lambda: self._leader)
        target = ImportParams(name=restore.name, overwrite=True, size=restore.total)
        async with staged(self._leader, restic, node, restore, target, as_copy=number) as stream:
            holds = local_copies.on_node(self._leader.state, node.id)
            await stream.send({"holds": msgspec.to_builtins(holds)})
            await expect(stream, "end")

    async def _submit(self, command: AdvanceCheckpoint) -> None:
        with suppress(ClusterError):  # it stays due, for the next pass or the next leader
            await self._leader.submit(command)
