"""Carries out rollbacks with data. Each attempt reads all volumes again, so a new leader just begins one."""

import asyncio
import logging
from contextlib import AsyncExitStack, suppress

from msgspec.structs import replace

from swarmpy.features.data_rollback.plan import phases
from swarmpy.features.snapshots.leader.restore_source import staged
from swarmpy.features.snapshots.port.restic import Restic
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.commands import AdvanceData, RecordVolume
from swarmpy.model.errors import ClusterError, FailedPrecondition, Unavailable
from swarmpy.model.objects import Node, Release, ReleaseData, SnapshotScope, VolumeRestore
from swarmpy.model.snapshots import is_path
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.volumes import ImportParams
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.releases import history
from swarmpy.plan.volume_lifecycle import halts
from swarmpy.plan.volumes import replicas
from swarmpy.plan.volumes.mounts import node_name, record_of
from swarmpy.ports import Stream
from swarmpy.streams import kept_data
from swarmpy.streams.task_group import TaskGroup
from swarmpy.streams.volume_copy import expect
from swarmpy.streams.volume_lease import Lease

logger = logging.getLogger(__name__)

FIRST_RETRY, MAX_RETRY = 1.0, 30.0
STOP_MARGIN = 60.0
"""Seconds that tasks may take to stop, beyond their grace period."""


async def drive(leader: LeaderContext, restic: Restic) -> None:
    """Carry out each rollback for as long as it awaits its data, until cancelled."""
    jobs: dict[str, asyncio.Task[None]] = {}
    with leader.watch(lambda old, new: old.releases is not new.releases) as watch:
        async with TaskGroup() as group:
            while True:
                wanted = {item.id: item for item in history.running(watch.read()) if item.awaits_data}
                for key in sorted(jobs.keys() - wanted.keys()):
                    release = leader.state.releases.get(key)
                    job = jobs.pop(key)
                    if not (release and release.data and release.data.phase in ("done", "failed")):
                        job.cancel()  # one of its services was removed
                for key in sorted(wanted.keys() - jobs.keys()):
                    jobs[key] = group.create_task(_Rollback(leader, restic, wanted[key]).run())
                await watch.wait()


class _Rollback:
    def __init__(self, leader: LeaderContext, restic: Restic, release: Release) -> None:
        assert release.data is not None
        self._leader = leader
        self._restic = restic
        self._release = release
        self._data = release.data

    async def run(self) -> None:
        delay = FIRST_RETRY
        while self._data.phase not in ("done", "failed"):
            try:
                await self._attempt()
            except ClusterError as error:
                logger.warning("data not rolled back: stack=%r error=%r", self._release.stack, error.message)
                with suppress(ClusterError):
                    await self._enter(phases.after_error(self._leader.state, self._data, error))
                await asyncio.sleep(delay)
                delay = min(2 * delay, MAX_RETRY)

    async def _enter(self, data: ReleaseData) -> None:
        await self._leader.submit(AdvanceData(id=self._release.id, data=data))
        self._data = data

    async def _attempt(self) -> None:
        self._data = phases.relocated(self._leader.state, self._data)
        restores = phases.due(self._leader.state, self._data)
        async with AsyncExitStack() as stack:
            streams = [await self._stage(stack, restore) for restore in restores]
            if self._data.phase == "reading":
                await self._enter(replace(self._data, phase="stopping"))
            leases = await self._stop(stack, restores)
            if self._data.phase == "stopping":
                await self._enter(replace(self._data, phase="replacing", kept=await self._keep()))
            for restore, stream in zip(restores, streams, strict=True):
                await leases[restore.target].confirm()
                await self._commit(restore, stream)
            if self._data.phase == "undoing":
                await self._enter(replace(self._data, phase="failed"))
            else:
                await self._enter(replace(self._data, phase="done", error=""))
                logger.info("data rolled back: stack=%r volumes=%d", self._release.stack, len(restores))

    def _node(self, node_id: str) -> Node:
        node = self._leader.state.nodes.get(node_id)
        if node is None or not is_reachable(node):
            raise Unavailable(f"node {node_name(self._leader.state, node_id)} is down")
        return node

    async def _stage(self, stack: AsyncExitStack, restore: VolumeRestore) -> Stream:
        record = record_of(self._leader.state, restore.name, restore.target)
        target = ImportParams(
            name=restore.name,
            overwrite=True,
            labels=restore.labels,
            options=record.options if record else {},
            size=restore.total,
        )
        staging = staged(self._leader, self._restic, self._node(restore.target), restore, target)
        return await stack.enter_async_context(staging)

    async def _stop(self, stack: AsyncExitStack, restores: list[VolumeRestore]) -> dict[str, Lease]:
        """Wait until the halted services have stopped, and hold the volumes against any other task."""
        tasks = halts.unstopped_tasks(self._leader.state, self._release.id)
        grace = max((task.view.container.stop_grace_period or 0 for task in tasks), default=0)
        try:
            async with asyncio.timeout(grace / SECOND + STOP_MARGIN):
                await self._leader.wait_until(
                    lambda state: not any(halts.unstopped_tasks(state, self._release.id))
                )
        except TimeoutError:
            raise Unavailable("its tasks have not stopped: see 'swarmpy stack ps'") from None
        leases = {}
        for node_id in sorted({restore.target for restore in restores}):
            names = tuple(restore.name for restore in restores if restore.target == node_id)
            leases[node_id] = Lease(
                self._leader, self._release.id, names, [self._node(node_id)], "a rollback"
            )
            await stack.enter_async_context(leases[node_id].held())
        return leases

    async def _keep(self) -> tuple[VolumeRestore, ...]:
        """Take a snapshot of the present data, and return the restores that would put it back."""
        if self._data.skips_snapshot:
            return ()
        labels = {(one.name, one.target): one.labels for one in self._data.volumes}
        scope = SnapshotScope(
            reason="replaced", stack=self._release.stack, release=self._release.number, volumes=tuple(labels)
        )
        kept = await kept_data.keep(self._leader, scope)
        if kept.warnings:
            raise FailedPrecondition(f"{kept.warnings[-1]}. Use --no-snapshot to replace that data for good")
        return tuple(
            VolumeRestore(
                id=self._release.id,
                snapshot=one.restic_id,
                directory=one.directory,
                taken_at=one.taken_at,
                total=one.size,
                name=one.name,
                target=one.node_id,
                labels=labels[one.name, one.node_id],
            )
            for one in kept.volumes
        )

    async def _commit(self, restore: VolumeRestore, stream: Stream) -> None:
        before = self._data
        marked = (replace(one, written=True) if one == restore else one for one in before.volumes)
        await self._enter(replace(before, volumes=tuple(marked)))
        try:
            await stream.send({"commit": True})
            await expect(stream, "end")
        except FailedPrecondition:
            if not is_path(restore.name) and not replicas.active(self._leader.state, restore.name):
                self._data = before  # a plain volume is replaced by one rename, which has not happened
            raise
        if not is_path(restore.name):
            await self._leader.submit(RecordVolume(name=restore.name, node_id=restore.target))
