"""Carries out the restores in the cluster state; see features/snapshots/plan/restore_planner.py.

Each restore is a `Replacement` of one volume, which a new leader starts again. Once the volume is held, its
tasks wait until the restore ends, so the snapshot of the replaced data stays complete despite any
interruption.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress

from msgspec.structs import replace

from swarmpy.features.snapshots.leader.restore_source import staged
from swarmpy.features.snapshots.plan import restore_planner
from swarmpy.features.snapshots.port.restic import Restic
from swarmpy.features.snapshots.streams.nodes import has_data
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.commands import AdvanceRestores, ReportRestore
from swarmpy.model.errors import AlreadyExists, ClusterError, Unavailable
from swarmpy.model.objects import Node, RestorePhase, Volume
from swarmpy.model.specs import SECOND
from swarmpy.model.storage import bound_path
from swarmpy.model.streams import volumes as vs
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes import folders
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.plan.volumes.restores import restore_of
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams import old_copies
from swarmpy.streams.replacement import Part, Replacement
from swarmpy.streams.task_group import TaskGroup

logger = logging.getLogger(__name__)

MIN_INTERVAL = 0.25
"""Minimum seconds between plans, which bounds their cost while a restore waits for a node."""


class _Attempt(Replacement):
    """One attempt to restore a volume on its target."""

    def __init__(self, leader: LeaderContext, restic: Restic, volume: Volume) -> None:
        self.status = restore_of(volume)
        keeps = self.status.overwrite and not self.status.skips_snapshot
        super().__init__(leader, leader.open_stream, self.status.id, "a restore", keeps=keeps)
        self._leader = leader
        self._restic = restic
        self._volume = volume
        if self.status.written:
            self.written.add((self.status.name, self.status.target))

    async def run(self) -> None:
        """Carry the restore out, or record why it failed."""
        state = self._leader.state
        fields = self.status.name, node_name(state, self.status.target), self.status.snapshot[:8]
        try:
            await self._restore(state)
        except ClusterError as error:
            logger.warning(
                "volume not restored: volume=%s node=%s snapshot=%s error=%s", *fields, error.message
            )
            self.status = replace(self.status, error_code=type(error).__name__)
            with suppress(ClusterError):  # cancelled, or left to the next leader
                await self._enter("failed", error=error.message)
        else:
            logger.info("volume restored: volume=%s node=%s snapshot=%s", *fields)

    async def _restore(self, state: ClusterState) -> None:
        status = self.status
        node = state.nodes.get(self.status.target)
        if node is None or not is_reachable(node):
            raise Unavailable(f"node {node_name(state, status.target)} is down")
        options = folders.options_on(state, self._volume, node.id)
        is_old = await self._replaces_old_copy(state, node, bound_path(options))
        if is_old:
            self._keeps = not status.skips_snapshot
        target = vs.ImportParams(
            name=status.name,
            overwrite=status.overwrite or status.written or is_old,
            labels=status.labels,
            options=options,
            size=status.total,
        )
        try:
            if not (status.requested or target.overwrite) and await has_data(
                self._leader.open_stream, node, status.name
            ):
                # The volume's own snapshots may have been lost with the managers, so its data is not
                # replaced.
                raise AlreadyExists(status.name)
            staging = staged(self._leader, self._restic, node, status, target, self._report)
            await self.replace([Part(status.name, node, staging, is_old_copy=is_old)])
        except AlreadyExists:
            advice = "use --overwrite to replace it, or --as NAME" if status.requested else "remove it"
            raise AlreadyExists(
                f"node {node.hostname} has a volume {status.name} that is not empty: {advice}"
            ) from None

    async def _replaces_old_copy(self, state: ClusterState, node: Node, folder: str) -> bool:
        """Return whether the node has an old copy of the volume with data, which the restore may replace.

        The volume's users count only in a restore that a user requested. After a cluster's restore, a volume
        that only its mark ties to those users may be the newest copy.
        """
        users = self._volume.users if self.status.requested else ()
        name = self.status.name
        if not await old_copies.is_on(self._open_stream, state, node, name, users):
            return False
        return await has_data(self._open_stream, node, folder or name)

    async def _report(self, size: int) -> None:
        if (self.status.phase, self.status.copied) != ("copying", size):
            await self._enter("copying", copied=size)

    async def _store_written(self) -> None:
        await self._enter("committing")

    async def _record(self, part: Part) -> None:
        report = ReportRestore(volume=self._volume.id, restore=self.status, holder=self._holder)
        await self._leader.submit(report)

    async def _enter(self, phase: RestorePhase, *, copied: int = 0, error: str = "") -> None:
        status = replace(self.status, phase=phase, copied=copied, error=error, written=bool(self.written))
        await self._leader.submit(ReportRestore(volume=self._volume.id, restore=status))
        self.status = status


class VolumeRestorer:
    """Runs during one term, and does nothing while there is no restore."""

    def __init__(self, leader: LeaderContext, restic: Callable[[], Restic]) -> None:
        self._leader = leader
        self._restic = restic
        self._watch = leader.watch(lambda old, new: bool(old.restoring_volumes() or new.restoring_volumes()))
        self._jobs: dict[str, tuple[_Attempt, asyncio.Task[None]]] = {}
        """By volume ID."""

    async def run(self) -> None:
        """Keep the restores planned, start those whose turn has come, and stop those that were cancelled."""
        with self._watch:
            async with TaskGroup() as group:
                while True:
                    wake_at = await self._advance(self._watch.read())
                    self._reconcile(group, self._leader.state)
                    await self._watch.wait(wake_at and max(0, wake_at - self._leader.now()) / SECOND)
                    await asyncio.sleep(MIN_INTERVAL)

    async def _advance(self, state: ClusterState) -> int | None:
        if not state.restoring_volumes():
            return None
        plan = restore_planner.plan(self._leader.now(), state)
        if plan.changes:
            try:
                await self._leader.submit(AdvanceRestores())
            except ClusterError as error:
                logger.warning("restores not planned: error=%s", error.message)
            return self._leader.now()
        return plan.wake_at

    def _reconcile(self, group: TaskGroup, state: ClusterState) -> None:
        self._jobs = {key: job for key, job in self._jobs.items() if not job[1].done()}
        for key, (attempt, task) in self._jobs.items():
            volume = state.volumes.get(key)
            wanted = volume.restore if volume else None
            is_wanted = wanted and (wanted.id, wanted.target) == (attempt.status.id, attempt.status.target)
            if not is_wanted and not task.cancelling() and (wanted or attempt.status.phase != "committing"):
                task.cancel()
        for volume in restore_planner.startable(state, set(self._jobs)):
            attempt = _Attempt(self._leader, self._restic(), volume)
            task = group.create_task(attempt.run(), name="volume-restore")
            task.add_done_callback(lambda _: self._watch.wake())
            self._jobs[volume.id] = attempt, task
