"""Removes the snapshots that have expired or must make room on a disk, and frees their space."""

import asyncio
import logging
from collections.abc import Collection, Sequence
from contextlib import suppress

from msgspec.structs import replace

from swarmpy.features.snapshots.plan import retention, room
from swarmpy.features.snapshots.port.restic import Restic, ResticError
from swarmpy.features.snapshots.streams.locks import clear_locks
from swarmpy.features.snapshots.streams.repository import forget_in_order, read_manifest, write_file
from swarmpy.features.snapshots.streams.store import measure
from swarmpy.features.snapshots.streams.volume_repositories import VolumeRepositories
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.commands import RecordSnapshot
from swarmpy.model.objects import Snapshot, SnapshotSettings
from swarmpy.model.snapshots import (
    ERASED,
    SHORT_ID_LENGTH,
    ResticSnapshot,
    host_of,
    tags_of,
    volume_directory,
)
from swarmpy.plan.admission.cluster import require_cluster
from swarmpy.plan.releases import history
from swarmpy.plan.volumes.saved import latest_stored

logger = logging.getLogger(__name__)

CLEANUP_WAIT = 6.0
"""Seconds that a node needs to notice that its disk is over the threshold, and to remove its local copies."""


class Retention:
    """Applies retention after the snapshot `run`, even if that failed. No snapshot may run meanwhile."""

    def __init__(
        self, leader: LeaderContext, restic: Restic, run: Snapshot, settings: SnapshotSettings
    ) -> None:
        self._leader = leader
        self._restic = restic
        self._run = run
        self._settings = settings
        self._repository = settings.repository
        self._cluster_id = require_cluster(leader.state).id
        self._now = leader.clock.now()
        self._volumes = VolumeRepositories(restic, self._repository, self._cluster_id, {})
        self._stored: list[ResticSnapshot] = []
        self._erased: list[str] = []
        self._errors: list[str] = []

    async def apply(self) -> None:
        """Remove what has expired or must make room, and record the result. Raises ClusterError."""
        try:
            await self._list()
            # A successful Raft write proves that no later leader had stored anything before the listing.
            await self._record(self._run)
            await self._expire()
            if self._repository.is_built_in:
                await self._make_room()
        except ResticError as error:
            self._errors.append(str(error))
        if error_text := "; ".join(dict.fromkeys(self._errors)):
            logger.warning("expired snapshots not removed: error=%r", error_text)
            self._run = replace(self._run, retention="failed", retention_error=error_text)
        elif self._run.retention == "pending":
            self._run = replace(self._run, retention="done")
        for other in [one for one in self._leader.state.snapshots if one.id != self._run.id]:
            if (changed := retention.without_entries(other, self._erased)) != other:
                await self._record(changed)
        await self._record(retention.without_entries(self._run, self._erased))

    async def _record(self, run: Snapshot) -> None:
        await self._leader.submit(RecordSnapshot(snapshot=run))

    async def _list(self) -> None:
        stored = await self._restic.snapshots(self._repository, host_of(self._cluster_id))
        last = self._run if self._run.restic_id else latest_stored(self._leader.state)
        if last is not None and not any(item.id.startswith(last.restic_id) for item in stored):
            raise ResticError("the repository's listing lacks the snapshot that was stored last")
        self._volumes = await VolumeRepositories.find(self._restic, self._repository, self._cluster_id)
        self._stored = sorted([*stored, *self._volumes.snapshots()], key=lambda item: item.time)

    def _in_use(self) -> list[str]:
        state = self._leader.state
        restores = [one.restore for one in state.restoring_volumes() if one.restore]
        for checkpoint in state.checkpoints:
            if checkpoint.has_copy or checkpoint.phase == "restoring":
                restores += checkpoint.stored
        for data in (item.data for item in history.running(state) if item.data):
            restores += (*data.volumes, *data.kept)
        return [restore.snapshot for restore in restores]

    async def _expire(self) -> None:
        state = self._leader.state
        expired = retention.expired(self._now, self._stored, self._settings.keep)
        expired -= retention.before_shrinks(self._stored, self._settings)
        expired -= retention.before_failed_releases(self._now, state, self._stored)
        doomed = retention.removable(self._now, self._stored, expired, self._in_use())
        directories = await self._forget(doomed)
        if self._run.errors:  # the storage may be full
            await self._prune(directories, repack=False)
        removed = retention.due_for_erasure(self._now, state, self._settings, self._run)
        await self._erase(retention.snapshots_of(self._stored, removed, self._in_use()))
        if (doomed or self._run.errors) and retention.is_prune_due(self._now, state):
            await self._prune({"", *self._volumes.directories}, repack=True)
            self._run = replace(self._run, retention="pruned")

    async def _make_room(self) -> None:
        """Free disk space: prune the data that no snapshot uses, and then erase snapshots one
        step at a time.
        """
        layout = await measure(self._leader)
        sizes = await self._sizes(layout.shares)
        refused = {directory for share in layout.shares for directory in share.refused}
        if unfinished := refused & sizes.failed.keys():
            await self._prune(unfinished, repack=False)
            layout = await measure(self._leader)
        is_pruned = has_waited = False
        while not self._errors:
            step = room.Step()
            if layout.shares:
                order = room.Order(self._now, self._leader.state, self._stored, self._in_use())
                step = order.next_step(layout.shares, sizes)
            if not step.ids:
                self._run = retention.with_space(self._run, layout.space)
                return
            is_urgent = any(share.used > share.ceiling for share in layout.shares)
            if not is_pruned and not is_urgent:
                is_pruned = True
                directories = {one for share in layout.shares for one in share.sizes}
                await self._volumes.prune(directories, repack=True)  # an error must not stop the erasures
            elif is_urgent and (step.lost or step.unprotected) and not has_waited:
                has_waited = True
                await asyncio.sleep(CLEANUP_WAIT)
            else:
                await self._take(step)
            layout = await measure(self._leader)

    async def _sizes(self, shares: Sequence[room.Share]) -> room.Sizes:
        """Return the sizes that decide whether erasing helps an upload that was refused."""
        entries = [one for one in self._run.volumes if one.error]
        entries += (one for run in self._leader.state.snapshots for one in run.volumes if one.local)
        failed = {volume_directory(self._cluster_id, one.node_id, one.name): one.size for one in entries}
        if self._run.errors:  # the cluster state or the images may have failed too
            failed[""] = 0
        if not failed or not any(share.refused for share in shares):
            return room.Sizes()
        last = {}
        for item in retention.newest(self._stored):
            manifest = await read_manifest(self._restic, self._repository, item.id)
            last = {one.directory: one.size for one in manifest.volumes}
        return room.Sizes(last, {key: size or last.get(key, 0) for key, size in failed.items()})

    async def _take(self, step: room.Step) -> None:
        """Erase a step's snapshots.

        The loss is recorded first, so that it is reported even after an interruption.
        """
        run = replace(
            self._run,
            displaced=tuple(dict.fromkeys((*self._run.displaced, *step.unprotected))),
            lost=tuple(dict.fromkeys((*self._run.lost, *step.lost))),
            made_room=self._run.made_room or step.is_for_upload,
        )
        if run != self._run:
            self._run = run
            await self._record(run)
        await self._erase(step.ids)

    async def _erase(self, ids: Sequence[str]) -> None:
        """Remove restic snapshots that manifests still list, and note that in the repository."""
        if not ids:
            return
        tags = (*tags_of(ERASED, self._run.id), *(f"erased={key[:SHORT_ID_LENGTH]}" for key in ids))
        note = self._restic, self._repository, ERASED, b"erased\n", host_of(self._cluster_id), tags
        noted = ""
        with suppress(ResticError):  # there may be no room for it yet
            noted = await write_file(*note)
        directories = await self._forget(ids)
        self._erased += ids
        await self._prune(directories, repack=False)
        await self._prune(directories, repack=True)
        if not noted:
            await write_file(*note)
        logger.info("snapshots erased: count=%d directories=%s", len(ids), ",".join(sorted(directories)))

    async def _forget(self, ids: Sequence[str]) -> set[str]:
        """Remove restic snapshots in their order, and return the directories that had them."""
        if not ids:
            return set()
        leader = self._leader
        await clear_locks(leader.open_stream, self._restic, self._repository, leader.state.nodes)
        places = {item.id: item.directory for item in self._stored}
        await forget_in_order(self._restic, self._repository, self._stored, [k for k in ids if not places[k]])
        self._errors += await self._volumes.forget(set(ids))
        self._stored = [item for item in self._stored if item.id not in ids]
        return {places[key] for key in ids}

    async def _prune(self, directories: Collection[str], *, repack: bool) -> None:
        self._errors += await self._volumes.prune(directories, repack=repack)
        if "" in directories:
            await self._restic.prune(self._repository, repack=repack)
