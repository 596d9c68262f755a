"""Carries out rollbacks with data and clones, each as a `Replacement` of a stack's volumes.

Each attempt reads all volumes again, so a new leader simply begins another attempt.
"""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from swarmpy.features.data_rollback.plan import phases
from swarmpy.features.snapshots.leader.restore_source import staged
from swarmpy.features.snapshots.port.restic import Restic
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.commands import AdvanceData, ForgetVolume
from swarmpy.model.errors import ClusterError, NotFound, Unavailable
from swarmpy.model.ids import derive_id
from swarmpy.model.objects import Release, ReleaseData, VolumeRestore
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.volumes import REMOVE, ImportParams, RemoveParams
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.releases import history
from swarmpy.plan.volume_lifecycle import halts
from swarmpy.plan.volumes.mounts import node_name, record_of
from swarmpy.plan.volumes.saved import Key
from swarmpy.streams import kept_data
from swarmpy.streams.calls import open_call
from swarmpy.streams.replacement import Part, Replacement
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


def _key(restore: VolumeRestore) -> Key:
    return restore.name, restore.target


class _Rollback(Replacement):
    """Stops the whole stack, not only the volumes' tasks, and stores its progress in the release."""

    def __init__(self, leader: LeaderContext, restic: Restic, release: Release) -> None:
        assert release.data is not None
        keeps = not (release.data.skips_snapshot or release.data.creates)
        super().__init__(leader, leader.open_stream, release.id, "a rollback", keeps=keeps)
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
                self._data = self._marked()
                with suppress(ClusterError):
                    await self._enter(phases.after_error(self._leader.state, self._data, error))
                await asyncio.sleep(delay)
                delay = min(2 * delay, MAX_RETRY)

    async def _enter(self, data: ReleaseData) -> None:
        await self._leader.submit(AdvanceData(id=self._release.id, data=data))
        self._data = data

    def _marked(self) -> ReleaseData:
        volumes = (replace(one, written=_key(one) in self.written) for one in self._data.volumes)
        return replace(self._data, volumes=tuple(volumes))

    async def _attempt(self) -> None:
        self._data = phases.relocated(self._leader.state, self._data)
        self.written = {_key(one) for one in self._data.volumes if one.written}
        if self._data.creates and self._data.phase == "undoing":
            await self._remove_written()
        await self.replace([self._part(restore) for restore in phases.due(self._leader.state, self._data)])

    async def _remove_written(self) -> None:
        """Undo a clone by removing the volumes that it has written. No task has run on them yet."""
        for name, node_id in sorted(self.written):
            if (node := self._leader.state.nodes.get(node_id)) is None:
                continue
            async with Lease(self._leader, self._holder, (name,), [node], self._reason).held():
                with suppress(NotFound):
                    async with open_call(self._open_stream, node, REMOVE, RemoveParams(name=name)) as stream:
                        await expect(stream, "end")
                await self._leader.submit(ForgetVolume(name=name, node_id=node_id, holder=self._holder))

    def _part(self, restore: VolumeRestore) -> Part:
        state = self._leader.state
        node = state.nodes.get(restore.target)
        if node is None or not is_reachable(node):
            raise Unavailable(f"node {node_name(state, restore.target)} is down")
        record = record_of(state, restore.name, restore.target)
        target = ImportParams(
            name=restore.name,
            overwrite=restore.written or not self._data.creates,
            labels=restore.labels,
            options=record.options if record else {},
            size=restore.total,
        )
        staging = staged(self._leader, self._restic, node, restore, target, partial(self._report, restore))
        return Part(restore.name, node, staging)

    async def _report(self, restore: VolumeRestore, size: int) -> None:
        """Store how much of a volume its node has read."""
        if size and self._data.phase == "reading":
            volumes = (
                replace(one, copied=min(size, one.total)) if _key(one) == _key(restore) else one
                for one in self._data.volumes
            )
            await self._enter(replace(self._data, volumes=tuple(volumes)))

    async def _before_holds(self) -> None:
        """Enter the phase that stops the services, and wait until their tasks have stopped."""
        if self._data.phase == "reading":
            await self._enter(replace(self._data, phase="stopping"))
        tasks = halts.unstopped_tasks(self._leader.state, self._release.id)
        grace = max((task.view.container.stop_time for task in tasks), default=0)
        try:
            async with asyncio.timeout(grace / SECOND + STOP_MARGIN):
                await self._leader.wait_until(
                    lambda state: not any(halts.unstopped_tasks(state, self._release.id))
                )
        except TimeoutError:
            raise Unavailable("its tasks have not stopped: see 'swarmpy stack ps'") from None

    async def _keep(self, parts: Sequence[Part], leases: Mapping[str, Lease]) -> None:
        """Save the present data of all volumes, even empty ones, in one snapshot.

        The release stores the restores that would put this data back.
        """
        if self._data.phase != "stopping":
            return
        labels = {_key(one): one.labels for one in self._data.volumes}
        scope = phases.scope_of(self._leader.state, self._release, self._data.volumes)
        kept = await kept_data.keep(self._leader, scope)
        if kept.warnings:
            restores = await self._keep_on_nodes(parts, kept.warnings[-1])
            await self._enter(replace(self._data, phase="replacing", kept=restores))
            return
        restores = tuple(
            VolumeRestore(
                id=kept.id,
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
        await self._enter(replace(self._data, phase="replacing", kept=restores))

    async def _keep_on_nodes(self, parts: Sequence[Part], cause: str) -> tuple[VolumeRestore, ...]:
        """Have the nodes keep local copies of the data that could not be stored, and return their
        restores.
        """
        number = self._leader.state.releases[self._release.id].created_at
        keys = [part.key for part in parts]
        copied = await kept_data.keep_on_nodes(self._leader.state, self._open_stream, keys, number, cause)
        key = derive_id(self._release.id, "replaced")
        now = self._leader.clock.now()
        return tuple(
            VolumeRestore(id=key, snapshot="", taken_at=now, name=name, target=node_id, copy=number)
            for name, node_id in copied
        )

    async def _store_written(self) -> None:
        phase = "replacing" if self._data.phase == "stopping" else self._data.phase
        await self._enter(replace(self._marked(), phase=phase))

    async def _finish(self) -> None:
        if self._data.phase == "undoing":
            await self._enter(replace(self._data, phase="failed"))
            return
        await self._enter(replace(self._data, phase="done", error=""))
        logger.info("data rolled back: stack=%r volumes=%d", self._release.stack, len(self._data.volumes))
