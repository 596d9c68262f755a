"""Carries out the volume moves in the cluster state. A new leader starts those in progress again."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.manager.store import Store
from swarmpy.model.commands import AnyCommand, ReleaseVolume, ReportMove, Result
from swarmpy.model.errors import ClusterError
from swarmpy.model.objects import Volume, VolumeMove
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.plan.volumes.moves import startable_moves
from swarmpy.state.snapshot import ClusterState
from swarmpy.streams.volume_copy import OpenStream
from swarmpy.streams.volume_move import Move, running_slots, wait_running

logger = logging.getLogger(__name__)

Submit = Callable[[AnyCommand], Awaitable[Result]]


class LeaderControl:
    """Implements `volume_lease.Control` for one term: nothing is forwarded to a later leader."""

    def __init__(self, store: Store, submit: Submit) -> None:
        self._store, self._submit = store, submit

    async def read_state(self) -> ClusterState:
        """Return the leader's state."""
        return self._store.state

    async def submit(self, command: AnyCommand) -> Result:
        """Commit a command."""
        return await self._submit(command)

    async def wait_changed(self, since: int, *, timeout: float) -> ClusterState:
        """Return the state once its version exceeds `since`, or after `timeout` seconds."""
        return await self._store.wait_changed(since, timeout=timeout)


@dataclass(frozen=True, slots=True)
class _Job:
    volumes: list[Volume]
    move: Move
    task: asyncio.Task[None]


class VolumeMover:
    """Runs during one term."""

    def __init__(self, store: Store, open_stream: OpenStream, submit: Submit) -> None:
        self._store, self._open_stream, self._control = store, open_stream, LeaderControl(store, submit)
        self._jobs: dict[str, _Job] = {}
        """By move ID."""
        self._changed = asyncio.Event()

    async def run(self) -> None:
        """Start the moves whose turn has come, and stop those that were cancelled."""
        unwatch = self._store.watch(self._on_change)
        try:
            async with asyncio.TaskGroup() as group:
                while True:
                    self._changed.clear()
                    self._reconcile(group, self._store.state)
                    await self._changed.wait()
        finally:
            unwatch()

    def _on_change(self, old: ClusterState, new: ClusterState) -> None:
        if old.volumes is not new.volumes:
            self._changed.set()

    def _reconcile(self, group: asyncio.TaskGroup, state: ClusterState) -> None:
        wanted = {volume.move.id for volume in state.moving_volumes() if volume.move is not None}
        self._jobs = {key: job for key, job in self._jobs.items() if not job.task.done()}
        for key, job in self._jobs.items():
            if key not in wanted and job.move.status.phase != "committing" and not job.task.cancelling():
                job.task.cancel()
        for status, volumes in startable_moves(state, {key: job.volumes for key, job in self._jobs.items()}):
            move = Move(self._control, self._open_stream, replace(status, phase="queued"), self._report)
            task = group.create_task(self._carry_out(move, volumes), name="volume-move")
            task.add_done_callback(lambda _: self._changed.set())
            self._jobs[status.id] = _Job(volumes, move, task)

    async def _report(self, status: VolumeMove) -> None:
        await self._control.submit(ReportMove(move=status))

    async def _carry_out(self, move: Move, volumes: list[Volume]) -> None:
        """Ends once the tasks run again, so that the next move of the service waits for that."""
        state, key, source = self._store.state, move.status.id, volumes[0].node_id
        names = tuple(volume.name for volume in volumes)
        running = len(running_slots(state, names, source))
        fields = ",".join(names), node_name(state, source), node_name(state, move.status.target)
        try:
            for held in state.held_volumes():  # ends an earlier leader's attempt
                if held.hold is not None and held.hold.holder.startswith(f"{key}/"):
                    release = ReleaseVolume(names=(held.name,), node_id=held.node_id, holder=held.hold.holder)
                    await self._control.submit(release)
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
            await wait_running(self._control, names, move.status.target, running)
