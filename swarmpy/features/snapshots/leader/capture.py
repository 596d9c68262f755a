"""Takes one snapshot: has the nodes store their volumes, and stores the cluster state and the manifest."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from functools import partial
from itertools import islice

import msgspec
from msgspec.structs import replace

from swarmpy.features.images.port import BlobStore
from swarmpy.features.snapshots.leader.turns import Turns
from swarmpy.features.snapshots.plan import selection
from swarmpy.features.snapshots.plan.manifest import Results, conclude
from swarmpy.features.snapshots.plan.schedule import DEFAULT_COMMAND_TIMEOUT, freeze_timeout, recent
from swarmpy.features.snapshots.port.gateway import Access, Grant
from swarmpy.features.snapshots.port.restic import Restic, ResticError
from swarmpy.features.snapshots.streams.cluster import save_cluster
from swarmpy.features.snapshots.streams.gateway import granted, with_cause
from swarmpy.features.snapshots.streams.nodes import remove_copies
from swarmpy.features.snapshots.streams.repository import (
    manifests,
    read_manifest,
    tolerant_listing,
    write_manifest,
)
from swarmpy.features.snapshots.streams.volume_repositories import VolumeRepositories
from swarmpy.model import decoding
from swarmpy.model.errors import ClusterError, FailedPrecondition, Unavailable
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Node, Repository, Snapshot, SnapshotSettings
from swarmpy.model.snapshots import (
    CLUSTER,
    REPLACED,
    Manifest,
    ResticSnapshot,
    SavedCluster,
    host_of,
    tags_of,
    volume_directory,
)
from swarmpy.model.specs import SECOND
from swarmpy.model.streams import snapshots as ss
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.pki.backup import SALT_BYTES
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.problem_types import DAY
from swarmpy.plan.releases import local_copies
from swarmpy.plan.volumes.saved import Key
from swarmpy.ports import Body, Clock, Entropy, Stream
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import OpenStream, call_node, open_call
from swarmpy.streams.fan_out import MAX_ERROR_LENGTH, ask_each
from swarmpy.streams.task_group import TaskGroup
from swarmpy.streams.volume_copy import find_volumes

MAX_ATTEMPTS = 3
"""Attempts for volumes whose containers start or stop at the wrong moment, or whose node loses its
connection.
"""
MAX_ABSENCE = 30.0
"""Seconds to wait for a node that does not answer. An overloaded one loses its connections after 3 s."""
RETRY_INTERVAL = 2.0
MAX_PROGRESS_LENGTH = 200
MAX_CLEANUP_WAIT = 30.0
"""Seconds to wait for the nodes to remove unused local copies. The next snapshot removes the rest."""
MAX_TURN_WAIT = 60.0
"""Seconds that a scheduled snapshot waits for another snapshot of the same volumes, before it skips them."""
MAX_SILENCE = 1800.0
"""Seconds without progress after which a node fails, so that its hung disk cannot block all snapshots."""


@dataclass(frozen=True, slots=True)
class Resources:
    """The ports that snapshots need on the leader."""

    open_stream: OpenStream
    restic: Restic
    blobs: BlobStore | None
    clock: Clock
    entropy: Entropy
    state: Callable[[], ClusterState]
    now: Callable[[], int]
    """The cluster time, in ns."""
    turns: Turns


class Capture:
    """One attempt at the snapshot `run` of `state`. It records what each node is doing in `activities`."""

    def __init__(
        self,
        resources: Resources,
        state: ClusterState,
        run: Snapshot,
        settings: SnapshotSettings,
        activities: dict[str, str],
    ) -> None:
        assert state.cluster is not None
        self._resources = resources
        self._state = state
        self._run = run
        self._settings = settings
        self._restic = resources.restic
        self._repository = settings.repository
        self._host = host_of(state.cluster.id)
        self._activities = activities
        self._cluster_id = state.cluster.id
        self._busy = defaultdict[str, asyncio.Lock](asyncio.Lock)
        """By node ID. A node works on one stack or group at a time, apart from snapshot commands."""
        self._freezing = defaultdict[str, asyncio.Lock](asyncio.Lock)
        """A lock for each service name, so that replicas in separate groups are frozen one after
        the other.
        """
        self._extended = set(run.required)
        """The volumes whose groups get the longer limit for their freeze."""
        self._paths = selection.bind_paths(state, settings)
        self._previous: Manifest | None = None
        self._previous_id = ""
        self._listed: dict[str, ResticSnapshot] = {}
        """The union of this attempt's listings, so that an incomplete listing cannot drop an entry."""
        self._parents = defaultdict[str, dict[str, ss.Parent]](dict)
        """By node ID and volume name."""
        self._opened = asyncio.Event()
        """Set once the repository has answered. Until then, nothing is frozen."""

    async def run(self) -> Snapshot:
        """Return the finished snapshot. Raises ResticError if it has no manifest."""
        listings = await self._list_volumes(self._state.nodes)
        results = Results(selection.select(self._state, self._settings, listings, self._run))
        if self._run.scheduled:
            busy = {key for run in self._state.snapshots if not run.ended for key in run.keys}
            selection.postpone(
                results.selection, recent(self._run.started_at, self._state, self._settings), busy
            )
        try:
            async with TaskGroup() as tasks:
                tasks.create_task(self._open_and_save_cluster(results))
                for groups in selection.by_stack(self._state, results.selection.groups):
                    tasks.create_task(self._save_in_turn(groups, results))
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        if self._run.scheduled:  # a held copy is stored by its own snapshot
            for key in [key for key, outcome in results.outcomes.items() if outcome.held]:
                del results.outcomes[key], results.selection.volumes[key]
                results.selection.postponed.add(key)
        await self._measure_failed(results)
        run = await self._write_manifest(results)
        answered = [self._state.nodes[key] for key, listing in listings.items() if isinstance(listing, list)]
        await self._remove_unused_copies(answered, results)
        return run

    async def _save_in_turn(self, groups: Sequence[selection.Group], results: Results) -> None:
        keys = selection.keys_of(*groups)
        timeout = MAX_TURN_WAIT if self._run.scheduled else None
        if not await self._resources.turns.with_volumes(
            keys, partial(self._save_groups, groups, results), timeout
        ):
            results.outcomes |= {key: ss.Outcome(name=key[0], held=True) for key in keys}

    async def _write_manifest(self, results: Results) -> Snapshot:
        self._activities[""] = "writing the manifest"
        selection.skip_rollbacks(results.selection, self._run, self._state, self._resources.state())
        async with self._resources.turns.manifest:
            stored = await self._read_repository()
            now = self._resources.clock.now()
            previous = None if self._run.is_of_replaced_data else self._previous
            latest = self._resources.state()
            manifest, run = conclude(now, self._state, self._run, results, previous, stored, latest)
            return replace(run, restic_id=await write_manifest(self._restic, self._repository, manifest))

    async def _list_volumes(self, nodes: Iterable[Node]) -> dict[str, list[LocalVolume] | str]:
        listings: dict[str, list[LocalVolume] | str] = {}
        open_stream = self._resources.open_stream

        async def ask(node: Node) -> str:
            names, paths = await self._sources_on(node)
            # Only a survey includes the marks.
            found = await find_volumes(open_stream, node, survey=names) if names else []
            found = await self._with_folders(node, found)
            if paths:
                found += (await call_node(open_stream, node, ss.BINDS, ss.BindsParams(paths))).end
            listings[node.id] = found
            return ""

        async def wait_for(node: Node) -> str:
            self._activities[node.id] = f"{node.hostname}: listing its volumes"
            try:
                return await self._outlast_absence(node, ask)
            finally:
                del self._activities[node.id]

        self._activities.pop("", None)
        problems = await ask_each(nodes, wait_for)
        return {**listings, **problems}

    async def _with_folders(self, node: Node, listing: list[LocalVolume]) -> list[LocalVolume]:
        """Return the node's volumes, and add to each bound volume what the node finds at its folder."""
        bound = selection.bound_folders(self._state, self._run, node.id, listing)
        if not bound:
            return listing
        paths = {
            path: selection.has_size_limit(self._settings, self._run, name, path)
            for name, path in bound.items()
        }
        reply = await call_node(self._resources.open_stream, node, ss.BINDS, ss.BindsParams(paths))
        found = {one.name: one for one in reply.end}
        return [selection.with_folder(one, found.get(bound.get(one.name, ""))) for one in listing]

    async def _sources_on(self, node: Node) -> tuple[tuple[str, ...], dict[str, bool]]:
        """Return the names of the node's volumes that may be stored, and the node's entries of
        `bind_paths`.
        """
        names = tuple(one.name for one in await find_volumes(self._resources.open_stream, node))
        return names, {path: limited for (path, key), limited in self._paths.items() if key == node.id}

    async def _measure_failed(self, results: Results) -> None:
        """Ask the nodes for the sizes of the volumes that failed, which the risk about them reports."""
        failed = [key for key, outcome in results.outcomes.items() if outcome.error]

        async def ask(node: Node) -> str:
            names = tuple(name for name, node_id in failed if node_id == node.id)
            for volume in await find_volumes(self._resources.open_stream, node, sizes=True, survey=names):
                results.selection.sizes[volume.name, node.id] = volume.size or 0
            return ""

        nodes = (self._current(self._state.nodes[key]) for key in sorted({node_id for _, node_id in failed}))
        await ask_each(filter(is_reachable, nodes), ask)

    def _current(self, node: Node) -> Node:
        return self._resources.state().nodes.get(node.id) or node

    async def _outlast_absence[T](self, node: Node, ask: Callable[[Node], Awaitable[T]]) -> T:
        """Ask until the node answers, is removed, or is unresponsive for `MAX_ABSENCE`.

        Raises ClusterError.
        """
        silent_since = self._resources.now()
        while True:
            try:
                return await ask(self._current(node))
            except Unavailable:
                if node.id not in self._resources.state().nodes:
                    raise
                if (status := self._current(node).status).state is NodeState.DOWN:
                    silent_since = min(silent_since, status.since)
                if self._resources.now() - silent_since >= MAX_ABSENCE * SECOND:
                    raise
            await asyncio.sleep(RETRY_INTERVAL)

    async def _any_returns(self, lost: Sequence[Part]) -> bool:
        """Wait for the nodes that lost their connection, and return whether one answers again."""

        async def ask(node: Node) -> str:
            await find_volumes(self._resources.open_stream, node)
            return ""

        nodes = {part.node.id: part.node for part in lost}.values()
        return len(await ask_each(nodes, lambda node: self._outlast_absence(node, ask))) < len(nodes)

    async def _read_repository(self) -> list[ResticSnapshot]:
        """Return the restic snapshots, oldest first, and read the newest manifest among them."""
        runs = (one for one in self._resources.state().snapshots if one.restic_id)
        last = max(runs, key=lambda one: one.ended_at, default=None)
        needs = last.restic_id if last else self._previous_id
        for item in await tolerant_listing(self._restic, self._repository, self._host, needs=needs):
            if item.tags or item.id not in self._listed:
                self._listed[item.id] = item
        chain = (item for item in manifests(self._listed.values()) if REPLACED not in item.tags)
        found = sorted(chain, key=lambda item: (item.time, item.id))
        if found and found[-1].id != self._previous_id:
            self._previous_id = found[-1].id
            self._previous = await read_manifest(
                self._restic, self._repository, self._previous_id, self._state
            )
        repositories = await VolumeRepositories.find(self._restic, self._repository, self._cluster_id)
        self._listed = {item.id: item for item in repositories.snapshots()} | self._listed
        return sorted(self._listed.values(), key=lambda item: (item.time, item.id))

    async def _open(self) -> None:
        self._activities[""] = "opening the repository"
        present = {item.id for item in await self._read_repository()}
        previous_entries = self._previous.volumes if self._previous else ()
        for entry in previous_entries:
            if entry.restic_id in present and entry.directory:
                is_idle = (
                    entry.fingerprint and self._listed[entry.restic_id].time < self._run.started_at - DAY
                )
                # An idle volume changes to `UNCHANGED`, so that its local copy is removed.
                method = ss.UNCHANGED if is_idle else entry.method
                self._parents[entry.node_id][entry.name] = ss.Parent(
                    entry.restic_id, method, entry.fingerprint, entry.size
                )
        self._opened.set()
        self._activities.pop("", None)

    async def _open_and_save_cluster(self, results: Results) -> None:
        await self._open()
        self._activities[""] = "storing the cluster state"
        try:
            ids, errors = await save_cluster(
                self._restic,
                self._repository,
                self._state,
                self._resources.blobs,
                host=self._host,
                tags=tags_of(CLUSTER, self._run.id),
                now=self._run.started_at,
                salt=self._resources.entropy.token(SALT_BYTES),
            )
        except (ResticError, ClusterError) as error:
            results.errors.append(f"the cluster state: {error}")
        else:
            results.cluster = SavedCluster(
                restic_ids=ids, snapshot_id=self._run.id, taken_at=self._run.started_at
            )
            results.errors += errors
        del self._activities[""]

    async def _save_groups(self, groups: Sequence[selection.Group], results: Results) -> None:
        """Store the groups as of one instant. Each group has its own freezes, limits and errors.

        A group that does not freeze in time for the others is then stored alone.
        """
        for keys in map(selection.keys_of, groups):
            if self._extended.intersection(keys):
                self._extended.update(keys)
        changing = defaultdict[str, set[str]](set)
        for attempt in range(MAX_ATTEMPTS):
            await asyncio.sleep(attempt * RETRY_INTERVAL)
            by_group = [
                [self._part(key, names, changing[key]) for key, names in one.items()] for one in groups
            ]
            parts = [part for own in by_group for part in own]
            instant = await self._attempt(parts)
            # A release has begun on these volumes, so their earlier data cannot be read again.
            if all(part.copied for part in parts):
                break
            for part in parts:
                changing[part.node.id].update(one.name for one in part.outcomes if one.disturbed)
            returned = attempt + 1 < MAX_ATTEMPTS and await self._any_returns(
                [one for one in parts if one.lost]
            )
            is_disturbed = any(one.disturbed for part in parts for one in part.outcomes)
            extended = [own for own in by_group if self._extend_freeze(own)]
            if not (extended or returned or is_disturbed):
                break
        for part in parts:
            for outcome in part.outcomes:
                key = outcome.name, part.node.id
                results.outcomes[key] = outcome
                results.instants[key] = instant
        for group, own in zip(groups, by_group, strict=True):
            if len(groups) > 1 and any(part.was_late for part in own):
                await self._save_groups([group], results)

    def _extend_freeze(self, group: list[Part]) -> bool:
        """If a scheduled snapshot's brief freeze timed out, give the group a longer one and return True."""
        longer = freeze_timeout(self._settings, self._run, is_extended=True) / SECOND
        is_slow = any(one.too_slow for part in group for one in part.outcomes)
        if not (self._run.scheduled and is_slow and group[0].params.freeze_timeout < longer):
            return False
        self._extended.update(key for part in group for key in part.keys)
        return True

    def _part(self, node_id: str, names: tuple[str, ...], changing: set[str]) -> Part:
        node = self._current(self._state.nodes[node_id])
        services = {task.service_id for task in self._state.tasks_on(node_id)}
        is_extended = any((name, node_id) in self._extended for name in names)
        params = ss.SaveParams(
            host=self._host,
            snapshot_id=self._run.id,
            node_name=node.hostname,
            volumes=names,
            freeze_timeout=freeze_timeout(self._settings, self._run, is_extended=is_extended) / SECOND,
            is_extended=is_extended,
            backs_off=self._run.scheduled,
            command_timeout=(self._settings.command_timeout or DEFAULT_COMMAND_TIMEOUT) / SECOND,
            commands={key: text for key, text in selection.commands(self._state).items() if key in services},
            needs_command=tuple(sorted(selection.needing_command(self._state, node_id).intersection(names))),
            changing=tuple(sorted(changing)),
            direct=tuple(name for name in names if self._may_skip_copy((name, node_id))),
            holds=local_copies.on_node(self._resources.state(), node_id, self._run),
        )
        grants = [
            Grant(self._repository, volume_directory(self._cluster_id, node_id, name)) for name in names
        ]
        return Part(node, params, grants, self._activities)

    def _may_skip_copy(self, key: Key) -> bool:
        """Return whether a volume may be uploaded directly if no local copy fits.

        A release waits for such an upload only if it requires the volume. The built-in repository of a single
        node is on the same disk, so it allows none.
        """
        is_same_disk = self._repository.is_built_in and len(self._state.nodes) == 1
        return not is_same_disk and (key in self._run.required or not self._run.precedes_release)

    async def _prepare(self, streams: AsyncExitStack, part: Part) -> None:
        await part.open(streams, self._resources)
        while await part.needs_repository():
            try:
                await self._await_repository()
            except ResticError:
                await part.refuse()
            else:
                await part.admit(self._parents[part.node.id], self._resources)

    async def _await_repository(self) -> None:
        await self._opened.wait()

    async def _attempt(self, parts: list[Part]) -> int:
        """Take the nodes through the steps together, and return an instant at which all were frozen.

        A node that fails drops out, and the others go on. A group with a snapshot command waits for its turn
        only once the command has ended, so that a command that hangs keeps no other group from being read.
        """
        everywhere = partial(take_step, parts)
        preparing = defaultdict[str, asyncio.Lock](asyncio.Lock)

        async def prepare(part: Part) -> None:
            async with preparing[part.node.id]:  # so that the node can tell what each part has cost
                await self._prepare(streams, part)

        has_command = any(part.params.needs_command for part in parts)
        async with AsyncExitStack() as locks, AsyncExitStack() as streams:
            if not has_command:
                await self._take_turn(locks, parts)
            await everywhere(prepare)
            if has_command:
                await self._take_turn(locks, parts)
            await self._opened.wait()
            instant = await self._copy_frozen(parts, self._parents)
            await everywhere(Part.finish)
        return instant

    async def _copy_frozen(self, parts: list[Part], parents: Mapping[str, dict[str, ss.Parent]]) -> int:
        """Have the nodes freeze, copy and thaw, and return an instant at which all were frozen."""
        async with AsyncExitStack() as locks:
            for service in sorted(
                selection.users_of(self._state, (key for one in parts for key in one.keys))
            ):
                await locks.enter_async_context(self._freezing[service])
            await take_step(parts, lambda part: part.freeze(parents[part.node.id], alone=len(parts) == 1))
            instant = self._resources.clock.now()
            await take_step(parts, Part.thaw)
        return instant

    async def _take_turn(self, locks: AsyncExitStack, parts: list[Part]) -> None:
        for node_id in sorted({part.node.id for part in parts if not part.ended}):
            await locks.enter_async_context(self._busy[node_id])

    async def _remove_unused_copies(self, nodes: list[Node], results: Results) -> None:
        keep = defaultdict[str, list[str]](list)
        for (name, node_id), outcome in results.outcomes.items():
            if outcome.method in ("", ss.FREEZE):
                keep[node_id].append(name)
        for name, node_id in results.selection.postponed:
            keep[node_id].append(name)
        with suppress(TimeoutError):
            async with asyncio.timeout(MAX_CLEANUP_WAIT):
                remove = partial(remove_copies, self._resources.open_stream, self._resources.state())
                await ask_each(nodes, lambda node: remove(node, keep[node.id]))


async def take_step(parts: list[Part], step: Callable[[Part], Awaitable[None]]) -> None:
    """Take a step on all nodes that have not dropped out."""
    async with TaskGroup() as tasks:
        for part in parts:
            if not part.ended:
                tasks.create_task(part.take(step))


class Part:
    """The leader's end of one node's `SAVE` stream. It has a repository grant for each volume."""

    def __init__(
        self, node: Node, params: ss.SaveParams, grants: Sequence[Grant], activities: dict[str, str]
    ) -> None:
        self.node = node
        self.params = params
        self.keys = [(name, node.id) for name in params.volumes]
        self._activities = activities
        self._grants = grants
        self._access: dict[str, Access] = {}
        self._key = f"{node.id}/{params.volumes[0]}"
        self.outcomes: list[ss.Outcome] = []
        self.ended = False
        self.lost = False
        """Whether this part ended because its node could not be reached."""
        self.was_late = False
        """Whether this part ended because the other parts could wait no longer for its freeze."""
        self.copied = False
        """In a deferred save, whether the node reads only its local copies from now on."""
        self.failed: dict[str, str] = {}
        """By name, the errors of the volumes that the node failed to copy in a deferred save."""
        self.frozen_for = 0
        """How long the volumes' writers were frozen for the copies of a deferred save, in ns."""
        self._exit = AsyncExitStack()
        self._stream: Stream

    async def take(self, step: Callable[[Part], Awaitable[None]]) -> None:
        """Run a step.

        If it fails, all volumes of this part fail, and closing the stream thaws their writers.
        """
        try:
            await step(self)
        except (ClusterError, msgspec.ValidationError, TimeoutError) as error:
            self.lost = isinstance(error, Unavailable)
            late = self.was_late = isinstance(error, TimeoutError)
            message = "the node did not freeze its containers in time" if late else str(error)
            self._end([ss.Outcome(name=name, error=message, disturbed=late) for name in self.params.volumes])
        if self.ended:
            await self._exit.aclose()

    async def open(self, streams: AsyncExitStack, resources: Resources) -> None:
        """Open the stream, which `streams` closes."""
        streams.push_async_callback(self._exit.aclose)
        params = replace(
            self.params, repositories={} if self.params.deferred else await self._grant(resources)
        )
        opening = open_call(resources.open_stream, self.node, ss.SAVE, params)
        self._stream = await self._exit.enter_async_context(opening)

    async def needs_repository(self) -> bool:
        """Wait until the node is ready to freeze, and return False, or until it asks to upload directly.

        After True, the caller must answer with `admit` or `refuse`.
        """
        message = await self._expect("ready", "direct")
        self._activities.pop(self._key, None)
        return "direct" in message

    async def admit(self, parents: dict[str, ss.Parent], resources: Resources) -> None:
        """Tell the node where to store its volumes."""
        params = ss.StoreParams(repositories=await self._grant(resources), parents=parents)
        await self._stream.send({"store": msgspec.to_builtins(params)})

    async def refuse(self) -> None:
        """Have the node go on with the volumes whose copies fit."""
        await self._stream.send({"store": msgspec.to_builtins(ss.StoreParams(repositories={}, parents={}))})

    async def _grant(self, resources: Resources) -> dict[str, Repository]:
        if not self._access:
            granting = granted(resources.open_stream, resources.restic.gateway, self.node, self._grants)
            access = await self._exit.enter_async_context(granting)
            self._access = dict(zip(self.params.volumes, access, strict=True))
        return {key: one.repository for key, one in self._access.items()}

    async def freeze(self, parents: dict[str, ss.Parent], *, alone: bool) -> None:
        """Have the node freeze its writers.

        Unless it is `alone`, it gets half of the freeze's time limit, because the other nodes wait for it
        frozen.
        """
        wanted = {name: parents[name] for name in self.params.volumes if name in parents}
        async with asyncio.timeout(None if alone else self.params.freeze_timeout / 2):
            await self._stream.send({"freeze": msgspec.to_builtins(wanted)})
            await self._expect("frozen")

    async def thaw(self) -> None:
        """Let the node thaw once it has its copies, and wait for its next message, which it sends after the
        thaw.
        """
        await self._stream.send({"thaw": True})
        if self.params.deferred:
            message = await self._expect("copied")
            self.failed = decoding.convert(message.get("failed", {}), dict[str, str])
            seconds = decoding.convert(message.get("frozen_for", 0.0), float)
            self.frozen_for = round(seconds * SECOND) if 0 <= seconds < MAX_SILENCE else 0
            self.copied = message.get("copied") is True
        else:
            await self._expect("progress")

    async def finish(self) -> None:
        """Wait until the volumes are stored."""
        await self._expect("end")

    async def store(self, parents: dict[str, ss.Parent], resources: Resources) -> None:
        """End a deferred save."""
        await self.admit(parents, resources)
        await self._expect("end")

    async def _expect(self, *keys: str) -> Body:
        message = await self._receive()
        while "progress" in message:
            text = f"{self.node.hostname}: {message['progress']}"
            self._activities[self._key] = text[:MAX_PROGRESS_LENGTH]
            if "progress" in keys:
                break
            message = await self._receive()
        if "end" in message:
            self._end(ss.SAVE.decode_reply(message).end)
        elif message.keys().isdisjoint(keys):
            raise Unavailable(f"node {self.node.hostname} sent an unexpected message")
        return message

    async def _receive(self) -> Body:
        """Return the next message. Fail at once if the relay ends, since restic would retry for minutes."""
        message = asyncio.ensure_future(self._stream.recv())
        cut_off = [asyncio.ensure_future(one.ended.wait()) for one in islice(self._access.values(), 1)]
        try:
            done, _ = await asyncio.wait(
                [message, *cut_off], timeout=MAX_SILENCE, return_when=asyncio.FIRST_COMPLETED
            )
        finally:
            for task in (message, *cut_off):
                task.cancel()
            await asyncio.gather(message, *cut_off, return_exceptions=True)
        if message in done:
            return message.result()
        if done:
            raise Unavailable(f"lost the connection to node {self.node.hostname}")
        raise FailedPrecondition(f"no progress for {MAX_SILENCE / 60:.0f} minutes: check its disk and Engine")

    def _end(self, outcomes: list[ss.Outcome]) -> None:
        asked = (one for one in outcomes if one.name in self.params.volumes)
        self.outcomes = [
            replace(one, error=with_cause(one.error, self._access.get(one.name))[: 2 * MAX_ERROR_LENGTH])
            if one.error
            else one
            for one in asked
        ]
        self.ended = True
        self._activities.pop(self._key, None)
