"""Carries out the volume moves in the cluster state. A new leader starts those in progress again."""

import asyncio
import logging
from contextlib import suppress
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.commands import ReleaseVolume, ReportMove
from swarmpy.model.errors import ClusterError
from swarmpy.model.objects import Volume, VolumeMove
from swarmpy.plan.volume_lifecycle.moves import startable_moves
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.task_group import TaskGroup
from swarmpy.streams.volume_move import Move, running_slots, wait_running

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class _Job:
    volumes: list[Volume]
    move: Move
    task: asyncio.Task[None]


class VolumeMover:
    """Runs during one term."""

    def __init__(self, leader: LeaderContext) -> None:
        self._leader = leader
        self._watch = leader.watch(lambda old, new: old.volumes is not new.volumes)
        self._jobs: dict[str, _Job] = {}
        """By move ID."""

    async def run(self) -> None:
        """Start the moves whose turn has come, and stop those that were cancelled."""
        with self._watch:
            async with TaskGroup() as group:
                while True:
                    self._reconcile(group, self._watch.read())
                    await self._watch.wait()

    def _reconcile(self, group: TaskGroup, state: ClusterState) -> None:
        wanted = {volume.move.id for volume in state.moving_volumes() if volume.move is not None}
        self._jobs = {key: job for key, job in self._jobs.items() if not job.task.done()}
        for key, job in self._jobs.items():
            if key not in wanted and job.move.status.phase != "committing" and not job.task.cancelling():
                job.task.cancel()
        for status, volumes in startable_moves(state, {key: job.volumes for key, job in self._jobs.items()}):
            move = Move(self._leader, self._leader.open_stream, replace(status, phase="queued"), self._report)
            task = group.create_task(self._carry_out(move, volumes), name="volume-move")
            task.add_done_callback(lambda _: self._watch.wake())
            self._jobs[status.id] = _Job(volumes, move, task)

    async def _report(self, status: VolumeMove) -> None:
        await self._leader.submit(ReportMove(move=status))

    async def _carry_out(self, move: Move, volumes: list[Volume]) -> None:
        """Run a volume move, and record a failure.

        Returns only once the tasks run again, so that the service's next move waits for them.
        """
        state = self._leader.state
        key = move.status.id
        source = volumes[0].node_id
        names = tuple(volume.name for volume in volumes)
        running = len(running_slots(state, names, source))
        fields = ",".join(names), node_name(state, source), node_name(state, move.status.target)
        try:
            for held in state.held_volumes():  # ends an earlier leader's attempt
                if held.hold is not None and held.hold.holder.startswith(f"{key}/"):
                    release = ReleaseVolume(names=(held.name,), node_id=held.node_id, holder=held.hold.holder)
                    await self._leader.submit(release)
            await move.run(names[0], source, holder=f"{key}/{state.version}")
        except ClusterError as error:
            logger.warning("volume move failed: volumes=%s node=%s to=%s error=%s", *fields, error.message)
            failed = replace(
                move.status, phase="failed", error=error.message, error_code=type(error).__name__
            )
            with suppress(ClusterError):  # cancelled, or left to the next leader
                await self._report(failed)
        else:
            logger.info("volume moved: volumes=%s node=%s to=%s", *fields)
            await wait_running(self._leader, names, move.status.target, running)
