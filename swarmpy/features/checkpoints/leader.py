"""The leader's loop: advances the checkpoints, and has their nodes take the steps that are due.

The loop keeps nothing in memory that a new leader would need: a new leader requests the same step again.
"""

import asyncio
import logging
from contextlib import suppress

import msgspec

from swarmpy.features.checkpoints.plan import lifecycle, steps, storing
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.commands import AdvanceCheckpoint
from swarmpy.model.errors import ClusterError
from swarmpy.model.objects import Checkpoint, Node
from swarmpy.model.streams.checkpoints import STEP, Step
from swarmpy.plan.levels import gate_is_open
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import open_call
from swarmpy.streams.task_group import TaskGroup

logger = logging.getLogger(__name__)

MIN_INTERVAL, MAX_INTERVAL = 0.05, 10.0
"""Seconds between passes while there is a checkpoint."""
RETRY_DELAYS = (0.0, 1.0, 2.0, 4.0)
"""Seconds before each attempt at a step. If the last attempt fails too, its error is recorded."""
UPLOAD_WAIT = 20.0
"""Seconds for which the first copy waits for a snapshot that is storing the same volumes.

The old task keeps serving meanwhile.
"""


class Driver:
    """Drives all checkpoints during one term of the leader."""

    def __init__(self, leader: LeaderContext) -> None:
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
            if not gate_is_open(self._leader.state) and storing.is_unstored(self._leader.state, checkpoint):
                refusal = "the copy from before the release is not stored yet"  # an older node overwrites it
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
        """Have the node run the step. Return why the node refuses it, or "" if it was done."""
        step = storing.for_call(self._leader.state, checkpoint, step)
        async with open_call(self._leader.open_stream, node, STEP, step) as call:
            while not (outcome := await call.reply()).end:
                call.extend()
            return outcome.refusal

    async def _submit(self, command: AdvanceCheckpoint) -> None:
        with suppress(ClusterError):  # it stays due, for the next pass or the next leader
            await self._leader.submit(command)
