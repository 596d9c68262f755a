"""Starts the scheduled snapshots, and carries out snapshots, retention and verifications one at a time.
Snapshots that have a scope run beside those.

A new leader begins an unfinished snapshot again. Data that the previous leader stored is not transferred
twice.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial

from msgspec.structs import replace

from swarmpy.features.snapshots.leader.capture import Capture, Resources
from swarmpy.features.snapshots.leader.retention import Retention
from swarmpy.features.snapshots.leader.scoped_capture import ScopedCapture
from swarmpy.features.snapshots.plan import retention, schedule, scopes, uploads, verification
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.features.snapshots.streams.locks import clear_locks
from swarmpy.features.snapshots.streams.nodes import release_copies
from swarmpy.features.snapshots.streams.repository import manifests, read_manifest
from swarmpy.features.snapshots.streams.volume_repositories import VolumeRepositories
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.commands import RecordSnapshot, StartSnapshot
from swarmpy.model.errors import ClusterError
from swarmpy.model.ids import random_id
from swarmpy.model.objects import Repository, Snapshot, SnapshotSettings
from swarmpy.model.snapshots import host_of
from swarmpy.model.specs import SECOND
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.task_group import TaskGroup

logger = logging.getLogger(__name__)

MAX_ATTEMPTS = 3
"""A snapshot fails after this many leaders have begun it, since it may be what makes them fail."""
CLOCK_INTERVAL = 60.0
"""Seconds between readings of the wall clock, which can be set at any time."""
PROGRESS_INTERVAL = 3.0
RETRY_INTERVAL = 1.0


def _concerns(old: ClusterState, new: ClusterState) -> bool:
    return old.cluster is not new.cluster or old.snapshots is not new.snapshots


async def _outlasting_errors(step: Awaitable[None]) -> None:
    try:
        await step
    except ClusterError as error:
        logger.warning("snapshot not advanced: error=%r", error.message)
        await asyncio.sleep(RETRY_INTERVAL)


class SnapshotDriver:
    """Runs during one term."""

    def __init__(self, leader: LeaderContext, resources: Resources) -> None:
        self._leader = leader
        self._resources = resources
        self._restic = resources.restic
        self._clock = resources.clock
        self._turns = resources.turns
        self._watch = leader.watch(_concerns)

    async def run(self) -> None:
        """Work until cancelled."""
        with self._watch:
            async with TaskGroup() as group:
                group.create_task(self._start_scoped(group))
                while True:
                    await _outlasting_errors(self._step(self._watch.read()))

    async def _start_scoped(self, group: TaskGroup) -> None:
        begun = set[str]()

        async def carry_out(run: Snapshot, settings: SnapshotSettings) -> None:
            await _outlasting_errors(self._supervise(run, settings))
            begun.remove(run.id)
            watch.wake()

        with self._leader.watch(_concerns) as watch:
            while True:
                state = watch.read()
                for run in scopes.running(state):
                    if run.id not in begun and (settings := schedule.settings_of(state)):
                        begun.add(run.id)
                        group.create_task(carry_out(run, settings))
                await watch.wait(await self._retry_uploads(state))

    async def _retry_uploads(self, state: ClusterState) -> float | None:
        """Queue the uploads that are due, and return the seconds until the next check, if one is needed."""
        now = self._clock.now()
        waits = []
        for run in uploads.waiting(state):
            wait = (uploads.due_at(run) - now) / SECOND
            retried = uploads.retried(now, run)
            if not retried.local_keys:
                await _outlasting_errors(self._record(retried))
                await release_copies(self._leader.open_stream, self._leader.state, run)
            elif not uploads.can_be_stored(state, run):
                wait = CLOCK_INTERVAL
            elif wait <= 0 or run.ended_at > now:
                await _outlasting_errors(self._record(retried))
            waits.append(min(max(wait, RETRY_INTERVAL), CLOCK_INTERVAL))
        return min(waits, default=None)

    async def _step(self, state: ClusterState) -> None:
        settings = schedule.settings_of(state)
        run = schedule.next_run(state)
        now = self._clock.now()
        if settings is not None and run is not None:
            await self._supervise(run, settings)
        elif 0 < (due := schedule.due_at(now, state)) <= now:
            await self._start(requested_at=now, verify=False)
        elif requested_at := verification.due(now, state):
            await self._start(requested_at=requested_at, verify=True)
        else:
            await self._watch.wait(min(CLOCK_INTERVAL, (due - now) / SECOND) if due else CLOCK_INTERVAL)

    async def _start(self, *, requested_at: int, verify: bool) -> None:
        key = random_id(self._resources.entropy.token)
        run = Snapshot(id=key, verify=verify, scheduled=True, requested_at=requested_at)
        await self._leader.submit(StartSnapshot(snapshot=run))

    async def _supervise(self, run: Snapshot, settings: SnapshotSettings) -> None:
        """Run the next stage of `run`. Cancel it if the run is deleted, as when the repository is changed."""
        retain = partial(self._apply_retention, run, settings)
        stage = self._turns.if_alone(retain) if run.ended else self._carry_out(run, settings)
        await self._turns.unless(stage, lambda state: run.id not in state.snapshots)

    async def _record(self, run: Snapshot) -> None:
        await self._leader.submit(RecordSnapshot(snapshot=run))

    async def _carry_out(self, run: Snapshot, settings: SnapshotSettings) -> None:
        activities: dict[str, str] = {}
        if run.attempts >= MAX_ATTEMPTS:
            run = replace(run, state="failed", errors=(f"the leader changed during {run.attempts} attempts",))
        elif run.precedes_release and not run.copy:  # no node holds the data from before the release
            run = replace(run, state="failed", errors=("an upgrade of swarmpy interrupted it",))
        else:
            started_at = run.started_at if run.copied_at else self._clock.now()
            run = replace(run, state="running", started_at=started_at, attempts=run.attempts + 1)
            await self._record(run)
            work = asyncio.create_task(self._work(run, settings, activities))
            run = await self._follow(run, work, activities)
        is_final = run.scope is None or (settings.repository.is_built_in and not run.precedes_release)
        if not run.verify and is_final:  # after a failure too, since the storage may be full
            run = replace(run, retention="pending")
        await self._record(replace(run, ended_at=self._clock.now(), progress=""))
        log = logger.info if run.state == "complete" else logger.warning
        phrase = "snapshot verification" if run.verify else "snapshot"
        log("%s ended: id=%s state=%s errors=%r", phrase, run.id, run.state, "; ".join(run.errors))
        if run.copy:
            await release_copies(self._leader.open_stream, self._leader.state, run)

    async def _work(self, run: Snapshot, settings: SnapshotSettings, activities: dict[str, str]) -> Snapshot:
        for earlier in uploads.in_the_way(self._leader.state, run):
            await self._record(uploads.retried(self._clock.now(), earlier))
        if run.scope is not None:
            return await ScopedCapture(self._leader, self._resources, run, settings, activities).run()
        activities[""] = "opening the repository"
        await self._turns.create(self._restic, settings.repository)
        await self._clear_locks(settings.repository)
        volumes = await self._volume_repositories(settings)
        await volumes.clear_locks(self._resources.open_stream, list(self._leader.state.nodes))
        report = partial(activities.__setitem__, "")
        repair = partial(volumes.repair, lambda name: report(f"checking the files of volume {name}"))
        await self._turns.if_alone(repair)
        if run.verify:
            return await self._turns.with_repository(partial(self._verify, run, settings, report))
        return await Capture(self._resources, self._leader.state, run, settings, activities).run()

    async def _clear_locks(self, repository: Repository) -> None:
        await clear_locks(self._resources.open_stream, self._restic, repository, self._leader.state.nodes)

    async def _volume_repositories(self, settings: SnapshotSettings) -> VolumeRepositories:
        assert self._leader.state.cluster is not None
        return await VolumeRepositories.find(self._restic, settings.repository, self._leader.state.cluster.id)

    async def _follow(
        self, run: Snapshot, work: asyncio.Task[Snapshot], activities: dict[str, str]
    ) -> Snapshot:
        """Record the progress of `work`, and return its result.

        Even a bug in `work` only fails the snapshot.
        """
        try:
            while not (await asyncio.wait([work], timeout=PROGRESS_INTERVAL))[0]:
                if (progress := "; ".join(sorted(activities.values())[:5])) != run.progress:
                    run = replace(run, progress=progress)
                    await self._record(run)
        finally:
            work.cancel()
            await asyncio.wait([work])
        if (error := work.exception()) is None:
            return work.result()
        if not isinstance(error, ResticError | ClusterError):
            logger.error("snapshot crashed: id=%s", run.id, exc_info=error)
            return replace(run, state="failed", errors=("internal error in swarmpy: see the leader's log",))
        return replace(run, state="failed", errors=(str(error),))

    def _host(self) -> str:
        assert self._leader.state.cluster is not None
        return host_of(self._leader.state.cluster.id)

    async def _verify(
        self, run: Snapshot, settings: SnapshotSettings, report: Callable[[str], None]
    ) -> Snapshot:
        stored = await self._restic.snapshots(settings.repository, self._host())
        if not (found := manifests(stored)):
            raise ResticError("the repository has no snapshot of this cluster: run 'swarmpy snapshot create'")
        part = verification.part_of(self._leader.state, run)
        doing = "reading the repository" if part == (1, 1) else f"reading part {part[0]} of {part[1]}"
        report(doing)
        await self._restic.check(settings.repository, lambda text: report(f"{doing} ({text})"), part)
        await read_manifest(self._restic, settings.repository, found[-1].id)
        volumes = await self._volume_repositories(settings)
        damage = await volumes.check(lambda name, text: report(f"{doing}: volume {name} ({text})"), part)
        errors = (*damage, *retention.missing_parts([*stored, *volumes.snapshots()])[-5:])
        return replace(run, state="failed" if errors else "complete", errors=errors, stored=len(found))

    async def _apply_retention(self, run: Snapshot, settings: SnapshotSettings) -> None:
        await Retention(self._leader, self._restic, run, settings).apply()
