"""Takes a snapshot of some volumes.

Before a release, the nodes first make local copies, and hold them. The release then begins, and this or any
later leader stores the copies.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from itertools import groupby
from operator import itemgetter

from msgspec.structs import replace

from swarmpy.features.snapshots.leader.capture import Capture, Part, Resources, take_step
from swarmpy.features.snapshots.plan import scopes, selection, uploads
from swarmpy.features.snapshots.plan.admission import SUSPENDED
from swarmpy.features.snapshots.plan.manifest import Results
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.features.snapshots.streams.locks import clear_locks
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.commands import RecordSnapshot
from swarmpy.model.objects import Node, Snapshot, SnapshotSettings, VolumeSnapshot
from swarmpy.model.snapshots import is_path
from swarmpy.model.specs import SECOND
from swarmpy.model.streams import snapshots as ss
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.plan.volumes.saved import Key, is_copied, volume_entries
from swarmpy.streams.fan_out import MAX_ERROR_LENGTH
from swarmpy.streams.kept_data import RELEASE_WAIT
from swarmpy.streams.task_group import TaskGroup

COPY_TIME = RELEASE_WAIT - 5
"""Seconds for making the local copies. A later copy could have data from a release that stopped waiting."""
UPLOAD_WAIT = 10.0
"""Seconds that a release which can do without a snapshot waits for the upload of an earlier one."""
OPEN_TIMEOUT = 30.0
"""Seconds for the repository to answer. restic itself would retry for many minutes."""


class ScopedCapture(Capture):
    """One attempt at a snapshot that has a scope."""

    def __init__(
        self,
        leader: LeaderContext,
        resources: Resources,
        run: Snapshot,
        settings: SnapshotSettings,
        activities: dict[str, str],
    ) -> None:
        super().__init__(resources, leader.state, run, settings, activities)
        self._leader = leader
        remaining = COPY_TIME - (leader.now() - run.created_at) / SECOND
        self._deadline = asyncio.get_running_loop().time() + remaining if run.precedes_release else None
        self._uncopied: dict[Key, asyncio.Timeout] = {}
        """The volumes that a release still waits for, each with the time limit of its group."""
        self._statuses = {(one.name, one.node_id): one for one in run.volumes}
        """The results of the volumes that are no longer awaited.

        A volume with a local copy counts as taken.
        """
        self._empty: set[Key] = set()
        self._unstorable: set[Key] = set()
        """The volumes that are copied because reading them directly has failed."""
        self._opening = asyncio.Lock()

    async def run(self) -> Snapshot:
        """Return the ended snapshot, which has a manifest if it has stored a volume. Raises ResticError."""
        if self._run.copied_at:
            await self._open()
            results = uploads.resumed(self._run, await self._list_own())
        else:
            results = await self._read_volumes()
        await self._store_copies(results)
        run = replace(self._run, volumes=tuple(self._statuses.values()))
        if self._repository.is_built_in and uploads.has_failed(run, results):
            await self._measure_failed(results)
            run = replace(run, retention="pending")  # Retention removes the partial upload, and makes room.
        written = None
        if any(not outcome.error for outcome in results.outcomes.values()):
            written = await self._write_manifest(results)
        return uploads.concluded(self._leader.state, run, results, written)

    async def _list_own(self) -> dict[str, list[LocalVolume] | str]:
        nodes = {node_id for _, node_id in self._run.keys}
        return await self._list_volumes(node for node in self._state.nodes if node.id in nodes)

    async def _read_volumes(self) -> Results:
        """Store the volumes, or have their nodes hold copies."""
        is_optional = self._run.copy and not self._run.required
        with suppress(TimeoutError):  # the groups then fail
            async with (
                asyncio.timeout_at(self._deadline),
                asyncio.timeout(UPLOAD_WAIT if is_optional else None),
            ):
                await self._leader.wait_until(
                    lambda state: not any(scopes.precedes(one, self._run) for one in scopes.running(state))
                )
        results = Results(
            scopes.select_within(self._state, self._settings, self._run, await self._list_own())
        )
        if self._run.precedes_release:
            self._empty = {key for key, volume in results.selection.volumes.items() if volume.empty}
        results.selection.errors |= {key: one.error for key, one in self._statuses.items() if one.error}
        left_out = results.selection.left_out
        await self._settle(
            VolumeSnapshot(name=key[0], node_id=key[1], error=error, left_out=left_out.get(key, ""))
            for key, error in results.selection.errors.items()
        )
        sets = selection.by_stack(self._state, results.selection.groups)
        if self._run.precedes_release:  # a group that misses the deadline must not take others with it
            sets = [[group] for group in results.selection.groups]
        async with TaskGroup() as tasks:
            for groups in sets:
                limit = asyncio.timeout_at(self._deadline)
                self._uncopied |= dict.fromkeys(selection.keys_of(*groups), limit)
                tasks.create_task(self._save_in_time(groups, results, limit))
        return results

    async def _store_copies(self, results: Results) -> None:
        keys = sorted((key for key in self._run.local_keys if key not in results.outcomes), key=itemgetter(1))
        for key, status in self._statuses.items():
            if status.error:
                results.outcomes.setdefault(key, ss.Outcome(name=key[0], error=status.error))
        if not keys:
            return
        await self._open()
        async with TaskGroup() as tasks:
            for node_id, own in groupby(keys, key=itemgetter(1)):
                tasks.create_task(self._save_groups([{node_id: tuple(name for name, _ in own)}], results))
        for key in results.outcomes.keys() & keys:
            results.instants[key] = self._statuses[key].taken_at
            results.outcomes[key] = replace(results.outcomes[key], frozen_for=self._statuses[key].frozen_for)

    async def _sources_on(self, node: Node) -> tuple[tuple[str, ...], dict[str, bool]]:
        own = [name for name, node_id in self._run.keys if node_id == node.id]
        limited = {} if self._run.is_of_replaced_data else self._paths
        paths = {path: limited.get((path, node.id), False) for path in own if is_path(path)}
        return tuple(name for name in own if name not in paths), paths

    async def _save_in_time(
        self, groups: Sequence[selection.Group], results: Results, limit: asyncio.Timeout
    ) -> None:
        keys = selection.keys_of(*groups)
        try:
            async with limit:
                await self._save_or_fail(groups, results)
                if self._unstorable.intersection(keys):
                    for key in keys:
                        results.outcomes.pop(key, None)
                    await self._save_or_fail(groups, results)
        except TimeoutError:
            error = f"it was not copied within {COPY_TIME:g}s: run 'swarmpy snapshot create' first"
            if any(scopes.precedes(one, self._run) for one in scopes.running(self._leader.state)):
                error = "an earlier snapshot of it is still being stored, so try again later"
            results.outcomes |= {key: ss.Outcome(name=key[0], error=error) for key in keys}
        now = self._leader.clock.now()
        ended = [(key, results.outcomes[key]) for key in keys if key in results.outcomes]
        statuses = (uploads.status_of(key, one, results.instants.get(key, now)) for key, one in ended)
        await self._settle(statuses, keys)

    async def _save_or_fail(self, groups: Sequence[selection.Group], results: Results) -> None:
        """Store the groups, and give each volume an outcome unless its node holds a copy of it.

        If the upload fails and the snapshot may use local copies, the volumes are added to `_unstorable`.
        """
        keys = selection.keys_of(*groups)
        try:
            if not self._run.precedes_release:
                await self._open()
            await self._save_groups(groups, results)
        except ResticError as error:
            results.outcomes |= {key: ss.Outcome(name=key[0], error=str(error)) for key in keys}
            is_unstored = True
        else:
            outcomes = (results.outcomes[key] for key in keys if key in results.outcomes)
            is_unstored = any(one.error and one.method for one in outcomes)
        if is_unstored and self._run.copy:
            self._unstorable.update(keys)

    async def _settle(self, statuses: Iterable[VolumeSnapshot], group: Iterable[Key] = ()) -> None:
        """Record the results of some volumes. Once the last group has its result, let the release begin."""
        for status in statuses:
            key = status.name, status.node_id
            if not (status.error and key in self._empty):
                self._statuses[key] = status
        was_awaited = bool(self._uncopied)
        for key in group:
            self._uncopied.pop(key, None)
        has_any = any(status.taken_at for status in self._statuses.values())
        if was_awaited and not self._uncopied and has_any and self._run.precedes_release:
            now = self._leader.clock.now()
            self._run = replace(self._run, copied_at=now, volumes=tuple(self._statuses.values()))
            await self._leader.submit(RecordSnapshot(snapshot=self._run))

    async def _open(self) -> None:
        if self._settings.suspended:
            raise ResticError(SUSPENDED)
        async with self._opening:
            if self._opened.is_set():
                return
            await self._resources.turns.writable.wait()
            try:
                async with asyncio.timeout(OPEN_TIMEOUT):
                    await self._resources.turns.create(self._restic, self._repository)
                    # Take turns, because restic keeps retrying to read a lock that was removed meanwhile.
                    async with self._resources.turns.manifest:
                        await clear_locks(
                            self._leader.open_stream, self._restic, self._repository, self._state.nodes
                        )
                    await super()._open()
            except TimeoutError:
                raise ResticError("the repository does not answer") from None

    async def _await_repository(self) -> None:
        await self._open()

    def _part(self, node_id: str, names: tuple[str, ...], changing: set[str]) -> Part:
        run = self._run
        if run.precedes_release:
            entries = volume_entries(self._state)
            known = {name: entries.get((name, node_id)) for name in names}
            changing = changing | {name for name, entry in known.items() if entry is None or is_copied(entry)}
            changing |= {name for name in names if (name, node_id) in self._unstorable}
        part = super()._part(node_id, names, changing)
        if run.copied_at:
            part.params = replace(part.params, from_copy=run.copy, needs_command=())
        elif run.precedes_release:
            part.params = replace(part.params, deferred=True, copy=run.copy)
        elif run.is_of_replaced_data:
            part.params = replace(part.params, is_stopped=True, needs_command=())
        elif run.scope and run.scope.reason == "removed":
            part.params = replace(part.params, is_stopped=True)
        return part

    async def _attempt(self, parts: list[Part]) -> int:
        if not parts[0].params.deferred:
            return await super()._attempt(parts)
        async with AsyncExitStack() as locks, AsyncExitStack() as streams:
            await take_step(parts, partial(self._prepare, streams))
            instant = await self._copy_frozen(parts, defaultdict(dict))
            if all(part.copied for part in parts):
                statuses = [
                    self._copied(part, name, instant) for part in parts for name in part.params.volumes
                ]
                keys = [(one.name, one.node_id) for one in statuses]
                self._uncopied[keys[0]].reschedule(None)  # the group is in time
                await self._settle(statuses, keys)
                return instant
            if not all(part.ended for part in parts):
                await self._open()
                await self._take_turn(locks, parts)
                await take_step(parts, lambda part: part.store(self._parents[part.node.id], self._resources))
        return instant

    def _copied(self, part: Part, name: str, instant: int) -> VolumeSnapshot:
        status = VolumeSnapshot(name=name, node_id=part.node.id)
        if error := part.failed.get(name):
            return replace(status, error=error[: 2 * MAX_ERROR_LENGTH])
        return replace(status, taken_at=instant, frozen_for=part.frozen_for, local=True)
