"""Takes a snapshot of some volumes. Before a release, it reports the local copies and then stores them."""

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from itertools import count

from msgspec.structs import replace

from swarmpy.features.snapshots.leader.capture import Capture, Part, Resources, take_step
from swarmpy.features.snapshots.plan import scopes, selection
from swarmpy.features.snapshots.plan.manifest import Results
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.features.snapshots.streams.locks import clear_locks
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.commands import RecordSnapshot
from swarmpy.model.objects import Node, Snapshot, SnapshotSettings, VolumeSnapshot
from swarmpy.model.snapshots import is_path
from swarmpy.model.specs import SECOND
from swarmpy.model.streams import snapshots as ss
from swarmpy.plan.volumes.saved import Key, is_copied, volume_entries
from swarmpy.streams.fan_out import MAX_ERROR_LENGTH
from swarmpy.streams.kept_data import RELEASE_WAIT
from swarmpy.streams.task_group import TaskGroup

COPY_TIME = RELEASE_WAIT - 5
"""Seconds for the local copies. A later one could have data of a release that has stopped waiting."""
OPEN_TIMEOUT = 30.0
"""Seconds for the repository to answer. restic itself would retry for many minutes."""
OPEN_INTERVAL, MAX_OPENINGS = 10.0, 120
"""While nobody waits, local copies are kept until the repository answers one of these attempts."""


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
        self._statuses: dict[Key, VolumeSnapshot] = {}
        """The other volumes. A local copy counts as taken."""
        self._opening = asyncio.Lock()

    async def run(self) -> Snapshot:
        """Return the finished snapshot, which has a manifest if it has a volume. Raises ResticError."""
        with suppress(TimeoutError):  # each group then fails
            async with asyncio.timeout_at(self._deadline):
                await self._leader.wait_until(
                    lambda state: not any(scopes.precedes(one, self._run) for one in scopes.running(state))
                )
        nodes = {node_id for _, node_id in self._run.keys}
        listings = await self._list_volumes(node for node in self._state.nodes if node.id in nodes)
        results = Results(scopes.select_within(self._state, self._settings, self._run, listings))
        await self._settle(results.selection.errors)
        try:
            async with TaskGroup() as tasks:
                for group in results.selection.groups:
                    limit = asyncio.timeout_at(self._deadline)
                    self._uncopied |= dict.fromkeys(selection.keys_of(group), limit)
                    tasks.create_task(self._save_in_time(group, results, limit))
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        if all(outcome.error for outcome in results.outcomes.values()):
            volumes = tuple(self._statuses.values())
            messages = tuple(f"volume {one.name}: {one.error}" for one in volumes)
            return replace(
                self._run, state="failed" if volumes else "complete", errors=messages, volumes=volumes
            )
        run = await self._write_manifest(results)
        own = (one for one in run.volumes if (one.name, one.node_id) in self._statuses)
        return replace(run, volumes=tuple(own))

    async def _sources_on(self, node: Node) -> tuple[tuple[str, ...], dict[str, bool]]:
        own = [name for name, node_id in self._run.keys if node_id == node.id]
        limited = (
            {}
            if self._run.is_of_replaced_data
            else selection.bind_paths(self._state, self._settings, node.id)
        )
        paths = {path: limited.get(path, False) for path in own if is_path(path)}
        return tuple(name for name in own if name not in paths), paths

    async def _save_in_time(self, group: selection.Group, results: Results, limit: asyncio.Timeout) -> None:
        keys = selection.keys_of(group)
        try:
            async with limit:
                if not self._run.precedes_release:
                    await self._open()
                await self._save_group(group, results)
        except TimeoutError:
            error = f"it was not copied within {COPY_TIME:g}s"
            results.outcomes |= {key: ss.Outcome(name=key[0], error=error) for key in keys}
        await self._settle({key: one.error for key, one in results.outcomes.items() if key in keys}, keys)

    async def _settle(self, errors: dict[Key, str], group: Sequence[Key] = ()) -> None:
        """Note each volume's error, or "" if it is copied. After the last group, let the release begin."""
        now = self._leader.clock.now()
        for (name, node_id), error in errors.items():
            status = VolumeSnapshot(name=name, node_id=node_id, error=error, taken_at=0 if error else now)
            self._statuses[name, node_id] = status
        for key in group:
            self._uncopied.pop(key, None)
        if group and not self._uncopied and self._run.precedes_release and not self._run.copied_at:
            self._run = replace(self._run, copied_at=now, volumes=tuple(self._statuses.values()))
            await self._leader.submit(RecordSnapshot(snapshot=self._run))

    async def _open(self) -> None:
        async with self._opening:
            attempts = count(1)
            while not self._opened.is_set():
                await self._resources.turns.writable.wait()
                try:
                    async with asyncio.timeout(OPEN_TIMEOUT):
                        await self._resources.turns.create(self._restic, self._repository)
                        await clear_locks(
                            self._leader.open_stream, self._restic, self._repository, self._state.nodes
                        )
                        await super()._open()
                except (ResticError, TimeoutError) as error:
                    if next(attempts) == MAX_OPENINGS or scopes.is_awaited(self._leader.state, self._run):
                        raise ResticError(str(error) or "the repository does not answer") from None
                    self._activities[""] = f"waiting for the repository: {error}"
                    await asyncio.sleep(OPEN_INTERVAL)

    def _part(self, node_id: str, names: tuple[str, ...], changing: set[str]) -> Part:
        if self._run.precedes_release:
            entries = volume_entries(self._state)
            known = {name: entries.get((name, node_id)) for name in names}
            changing = changing | {name for name, entry in known.items() if entry is None or is_copied(entry)}
        part = super()._part(node_id, names, changing)
        part.params = replace(part.params, deferred=self._run.precedes_release)
        if self._run.is_of_replaced_data:  # the tasks are stopped
            part.params = replace(part.params, needs_command=())
        return part

    async def _attempt(self, parts: list[Part]) -> int:
        if not self._run.precedes_release:
            return await super()._attempt(parts)
        async with AsyncExitStack() as locks, AsyncExitStack() as streams:
            await take_step(parts, lambda part: part.prepare(streams, self._resources))
            instant = await self._copy_frozen(parts, defaultdict(dict))
            if all(part.copied for part in parts):
                errors = {
                    (name, part.node.id): part.failed.get(name, "")[: 2 * MAX_ERROR_LENGTH]
                    for part in parts
                    for name in part.params.volumes
                }
                self._uncopied[min(errors)].reschedule(None)
                await self._settle(errors, list(errors))
            if not all(part.ended for part in parts):
                await self._open()
                await self._take_turn(locks, parts)
                await take_step(parts, lambda part: part.store(self._parents[part.node.id], self._resources))
        return instant
