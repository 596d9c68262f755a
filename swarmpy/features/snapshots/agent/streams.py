"""Stream handlers that store this node's volumes in a repository (model/streams/snapshots.py).

A volume that nothing has written to for a while is read directly, and checked afterwards. A volume in use is
copied locally, with its writers frozen for the last pass, and restic reads the copy. A freeze therefore never
waits for the repository, unless no copy fits: then restic makes the passes itself.
"""

import asyncio
import dataclasses
import logging
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Hashable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import PurePath
from typing import Any, NoReturn

import msgspec
from msgspec.structs import replace

from swarmpy.features.snapshots.agent import holds
from swarmpy.features.snapshots.port.live_volumes import (
    DisturbedError,
    FreezeTimeoutError,
    LiveVolumes,
    NoRoomError,
    Writer,
)
from swarmpy.features.snapshots.port.restic import Restic, ResticError
from swarmpy.features.snapshots.streams.repository import write_file
from swarmpy.model import decoding
from swarmpy.model.calls import DONE, Done, NodeCall
from swarmpy.model.errors import FailedPrecondition, Unavailable
from swarmpy.model.snapshots import (
    DATA_DIRECTORY,
    PROBE,
    VOLUME,
    is_path,
    stored_name,
    tags_of,
)
from swarmpy.model.specs import SECOND
from swarmpy.model.storage import MAX_BIND_BYTES, bound_path
from swarmpy.model.streams import snapshots as ss
from swarmpy.model.streams.volumes import LocalVolume, check_access
from swarmpy.ports import Body, Channel, EngineError, VolumeError, Volumes

logger = logging.getLogger(__name__)

QUIET_TIME = 60.0
"""Seconds without a change after which a mounted volume is read directly."""
MEASURE_TIMEOUT = 300.0
MAX_PASSES = 3
SHORT_PASS = 3.0
"""A pass before the freeze is repeated if it took at least this many seconds, and less than half as long as
the previous pass.
"""
FIRST_BACKOFF, MAX_BACKOFF = 1.5 * 3600, 23 * 3600.0
"""Seconds without a scheduled freeze after one has timed out. They double each time."""

_EXACT = {ss.DIRECT, ss.UNCHANGED}
"""The methods that read the volume itself, and leave no change unnoticed."""

Receive = Callable[[], Awaitable[Body]]


@dataclasses.dataclass(frozen=True, slots=True)
class _Timeout:
    """A freeze that timed out. `at` is the event loop's time."""

    error: str
    at: float
    backoff: float


class SnapshotStreams:
    """Serves the snapshot streams of one node."""

    def __init__(self, volumes: Volumes, live: LiveVolumes, restic: Restic) -> None:
        self._volumes = volumes
        self._live = live
        self._restic = restic
        self._timeouts: dict[Hashable, _Timeout] = {}
        """The freezes that timed out, by their volumes and settings.

        An entry stays until such a snapshot succeeds.
        """
        self._last_fingerprints: dict[str, str] = {}

    async def probe(self, channel: Channel, params: ss.ProbeParams) -> None:
        """Serve `PROBE`."""
        await _serve(ss.PROBE, channel, lambda _: self._probe(params))

    async def save(self, channel: Channel, params: ss.SaveParams) -> None:
        """Serve `SAVE`."""
        run = self._store_copies if params.from_copy else self._save
        await _serve(ss.SAVE, channel, lambda receive: run(channel, receive, params))

    async def release(self, channel: Channel, params: ss.ReleaseParams) -> None:
        """Serve `RELEASE`."""
        await _serve(ss.RELEASE, channel, lambda _: self._release(params))

    async def keep(self, channel: Channel, params: ss.KeepParams) -> None:
        """Serve `KEEP`."""
        await _serve(ss.KEEP, channel, lambda _: self._keep(params))

    async def binds(self, channel: Channel, params: ss.BindsParams) -> None:
        """Serve `BINDS`."""
        await _serve(ss.BINDS, channel, lambda _: self._binds(params))

    async def clean(self, channel: Channel, params: ss.CleanParams) -> None:
        """Serve `CLEAN`."""
        await _serve(ss.CLEAN, channel, lambda _: self._clean(params))

    async def locks(self, channel: Channel, params: ss.LocksParams) -> None:
        """Serve `LOCKS`."""
        await _serve(ss.LOCKS, channel, lambda _: self._locks(params))

    async def _probe(self, params: ss.ProbeParams) -> ss.ProbeReply:
        tags = tags_of(PROBE, params.snapshot_id)
        key = await write_file(self._restic, params.repository, PROBE, b"probe\n", params.host, tags)
        return ss.ProbeReply(key)

    async def _locks(self, params: ss.LocksParams) -> ss.LocksReply:
        return ss.LocksReply([lock for lock in params.locks if await self._restic.has_ended(lock)])

    async def _binds(self, params: ss.BindsParams) -> ss.BindsReply:
        found = []
        for path, measure in params.paths.items():
            try:
                async with asyncio.timeout(MEASURE_TIMEOUT):
                    found.append(await self._live.binds.find(path, measure=measure))
            except TimeoutError:  # it has millions of files, or its disk hangs
                found.append(LocalVolume(name=path, size=MAX_BIND_BYTES + 1))
            except VolumeError:  # reading it will fail too, and report why
                found.append(LocalVolume(name=path))
        return ss.BindsReply(list(filter(None, found)))

    async def _clean(self, params: ss.CleanParams) -> Done:
        keep = {*params.keep, *(name for name, _ in params.holds.copies)}
        for volume in await self._volumes.find():
            may_have_copy = volume.on_disk or bound_path(volume.options)
            if may_have_copy:
                await holds.sweep(self._live, volume, params.holds)
            if may_have_copy and (volume.name not in keep or await self._live.read_record(volume)):
                async with self._live.locks.held([volume.name]):
                    if await holds.claim(self._live, volume, params.holds) and volume.name not in keep:
                        await self._live.remove_copy(volume)
        await self._live.binds.remove_copies(keep)
        return DONE

    async def _release(self, params: ss.ReleaseParams) -> Done:
        async with self._live.locks.held(params.volumes), self._found(params.volumes, {}) as volumes:
            for volume in volumes:
                await holds.claim(self._live, volume, params.holds)
                await holds.sweep(self._live, volume, params.holds)
        return DONE

    async def _keep(self, params: ss.KeepParams) -> ss.KeepReply:
        failed: dict[str, str] = {}
        async with self._live.locks.held(params.volumes), self._found(params.volumes, failed) as found:
            if failed:
                raise VolumeError(min(failed.values()))
            volumes = [replace(one, aside=params.number) for one in found]
            async with self._live.reserving(volumes):
                for volume in volumes:
                    check_access(volume)
                    await self._live.update_copy(volume, lambda _: None)
                await holds.last_pass(self._live, volumes)
                for volume in volumes:
                    await self._live.write_record(
                        volume, ss.CopyRecord(number=params.number, state="complete")
                    )
        return ss.KeepReply([one.name for one in found])

    @asynccontextmanager
    async def _found(
        self, names: tuple[str, ...], failed: dict[str, str]
    ) -> AsyncIterator[list[LocalVolume]]:
        """Yield the volumes and the bind sources that can be read during the block."""
        volumes = [volume for volume in await self._volumes.find() if volume.name in names]
        if odd := [one.name for one in volumes if PurePath(one.mountpoint).name != DATA_DIRECTORY]:
            raise Unavailable(f"volume {odd[0]} is not in a directory named {DATA_DIRECTORY}")
        async with AsyncExitStack() as views:
            for volume in [one for one in volumes if bound_path(one.options)]:
                volumes.remove(volume)
                with _noting(failed, volume.name):
                    volumes.append(await views.enter_async_context(self._live.binds.bound(volume)))
            for path in filter(is_path, names):
                with _noting(failed, path):
                    volumes.append(await views.enter_async_context(self._live.binds.attached(path)))
            yield volumes

    async def _store_copies(self, channel: Channel, receive: Receive, params: ss.SaveParams) -> ss.SaveReply:
        """Store held copies. This takes no copy locks, so that a slow repository delays no other request."""
        failed: dict[str, str] = {}
        async with self._found(params.volumes, failed) as volumes:
            outcomes = await _Save(self._live, self._restic, params, channel, receive, {}).store(volumes)
        return _reply(outcomes, failed)

    async def _save(self, channel: Channel, receive: Receive, params: ss.SaveParams) -> ss.SaveReply:
        failed: dict[str, str] = {}
        async with self._live.locks.held(params.volumes), self._found(params.volumes, failed) as volumes:
            slow = []
            while len(volumes) > 1 and (timeout := self._recent_timeout(params, volumes)):
                sizes = [await self._volumes.size(volume) for volume in volumes]
                # Leave out the largest volume, so that the freeze of the others may end in time.
                largest = volumes.pop(sizes.index(max(sizes)))
                slow.append(ss.Outcome(name=largest.name, error=timeout.error, too_slow=True))
            began = self._live.cpu_time()
            save = _Save(self._live, self._restic, params, channel, receive, self._last_fingerprints)
            try:
                with self._backing_off(params, volumes):
                    async with self._live.reserving(volumes):
                        outcomes = await save.run(volumes, failed)
            except DisturbedError as error:
                outcomes = [ss.Outcome(name=one.name, error=str(error), disturbed=True) for one in volumes]
            except FreezeTimeoutError as error:
                outcomes = [ss.Outcome(name=one.name, error=str(error), too_slow=True) for one in volumes]
            cost = round((self._live.cpu_time() - began - save.others_cost) * SECOND)
            outcomes = [replace(one, cost=cost // len(outcomes)) for one in outcomes]
            return _reply([*outcomes, *slow], failed)

    def _recent_timeout(self, params: ss.SaveParams, volumes: list[LocalVolume]) -> _Timeout | None:
        last = self._timeouts.get(_freeze_key(params, volumes))
        is_recent = last is not None and asyncio.get_running_loop().time() < last.at + last.backoff
        return last if is_recent and params.backs_off else None

    @contextmanager
    def _backing_off(self, params: ss.SaveParams, volumes: list[LocalVolume]) -> Iterator[None]:
        """Skip a scheduled attempt if the same freeze timed out recently, and raise that error again.

        If the block's own freeze times out, record that and extend the backoff.
        """
        now = asyncio.get_running_loop().time()
        key = _freeze_key(params, volumes)
        last = self._timeouts.get(key)
        if recent := self._recent_timeout(params, volumes):
            raise FreezeTimeoutError(recent.error)
        try:
            yield
        except FreezeTimeoutError as error:
            backoff = min(2 * last.backoff, MAX_BACKOFF) if last else FIRST_BACKOFF
            self._timeouts[key] = _Timeout(str(error), now, MAX_BACKOFF if params.is_extended else backoff)
            raise
        self._timeouts.pop(key, None)


def _reply(outcomes: list[ss.Outcome], failed: dict[str, str]) -> ss.SaveReply:
    errors = (ss.Outcome(name=name, error=text, held=text is holds.HELD) for name, text in failed.items())
    return ss.SaveReply([*outcomes, *errors])


def _freeze_key(params: ss.SaveParams, volumes: list[LocalVolume]) -> Hashable:
    return frozenset(volume.name for volume in volumes), params.freeze_timeout, tuple(params.commands)


@contextmanager
def _noting(failed: dict[str, str], name: str) -> Iterator[None]:
    """Record the block's VolumeError in `failed` under `name`, so that the other volumes can go on."""
    try:
        yield
    except DisturbedError:
        raise
    except VolumeError as error:
        failed[name] = str(error)


async def _serve[R: msgspec.Struct](
    call: NodeCall[Any, R], channel: Channel, run: Callable[[Receive], Coroutine[None, None, R]]
) -> None:
    """Run `run` and reply with its result. Cancel it as soon as the manager closes the stream."""
    inbox: asyncio.Queue[Body] = asyncio.Queue(maxsize=2)

    async def receive() -> NoReturn:
        while True:
            await inbox.put(await channel.recv())

    work = asyncio.create_task(run(inbox.get))
    watch: asyncio.Task[R] = asyncio.create_task(receive())
    try:
        await asyncio.wait([work, watch], return_when=asyncio.FIRST_COMPLETED)
        result = work.result() if work.done() else watch.result()
    except (EngineError, VolumeError, ResticError) as error:
        raise FailedPrecondition(str(error)) from None
    finally:
        work.cancel()
        watch.cancel()
        await asyncio.gather(work, watch, return_exceptions=True)
    await channel.send(call.encode_reply(result))


class _Save:
    """One attempt to store some volumes as of one instant."""

    def __init__(
        self,
        live: LiveVolumes,
        restic: Restic,
        params: ss.SaveParams,
        channel: Channel,
        receive: Receive,
        last_fingerprints: dict[str, str],
    ) -> None:
        self._live = live
        self._restic = restic
        self._params = params
        self._channel = channel
        self._receive = receive
        self._methods: dict[str, str] = {}
        self._fingerprints: dict[str, str] = {}
        """The fingerprint of each volume that is read as unchanged."""
        self._last_fingerprints = last_fingerprints
        """By volume, the fingerprint at its last snapshot, or "" if the volume was not quiet then."""
        self._quiet: dict[str, str] = {}
        """The fingerprints that will show any later change, by volume."""
        self._unmounted: set[str] = set()
        self._parents: dict[str, ss.Parent] = {}
        self._direct: dict[str, ss.Outcome] = {}
        """The latest pass of each volume that is stored without a copy."""
        self._frozen_for = 0.0
        self.others_cost = 0.0
        """The CPU seconds that the node spent on the stack's other volumes while this waited for them."""

    async def run(self, volumes: list[LocalVolume], failed: dict[str, str]) -> list[ss.Outcome]:
        """Return each volume's outcome, or put its error in `failed`.

        An error that concerns all is raised.
        """
        writers = await self._live.writers(self._params.volumes)
        deadline = asyncio.get_running_loop().time() + self._params.command_timeout
        for writer in writers:
            if command := self._params.commands.get(writer.service_id):
                await self._run_command(writer, command, deadline)
                self._methods |= dict.fromkeys(writer.volumes, ss.COMMAND)
        if any(name not in self._methods for name in self._params.needs_command):
            raise DisturbedError("the snapshot command cannot run, because its task is not running")
        for volume in volumes:
            in_use = any(volume.name in one.volumes for one in writers)
            with _noting(failed, volume.name):
                if await holds.claim(self._live, volume, self._params.holds, self._params.copy):
                    await self._choose_method(volume, in_use=in_use)
                elif self._params.is_stopped and not in_use:
                    self._methods[volume.name] = ss.UNCHANGED
                    self._unmounted.add(volume.name)
                    self._fingerprints[volume.name] = await self._live.fingerprint(volume, 0)
                else:
                    failed[volume.name] = holds.HELD
        await self._precopy(volumes, failed)
        volumes = [volume for volume in volumes if volume.name not in failed]
        copied = [volume for volume in volumes if self._methods[volume.name] == ss.FREEZE]
        direct = [volume for volume in volumes if self._methods[volume.name] == ss.DIRECT]
        if copied or direct:
            await self._freeze(copied, direct)
        else:
            await self._skip_freeze()
        if self._params.deferred and volumes:
            is_copied = len(copied) == len(volumes)
            if is_copied and self._params.copy:
                record = ss.CopyRecord(number=self._params.copy, state="complete")
                for volume in volumes:
                    await self._live.write_record(volume, record)
            await self._channel.send({"copied": is_copied, "failed": failed, "frozen_for": self._frozen_for})
            await self._receive_store()
        frozen_for = round(self._frozen_for * SECOND)
        outcomes = [
            replace(self._direct[one.name], frozen_for=frozen_for)
            if one in direct
            else await self._upload(one)
            for one in volumes
        ]
        return [await self._checked(*pair) for pair in zip(volumes, outcomes, strict=True)]

    async def store(self, volumes: list[LocalVolume]) -> list[ss.Outcome]:
        """Store the volumes' held copies.

        An upload is valid only if its copy was held both before and after it.
        """
        await self._skip_freeze()
        outcomes = []
        for volume in volumes:
            self._methods[volume.name] = ss.FREEZE
            held = await holds.find(self._live, volume, self._params.from_copy)
            try:
                async with self._live.uploading(volume):
                    outcome = await self._upload(held) if held else None
            except VolumeError as error:
                outcome = ss.Outcome(name=volume.name, method=ss.FREEZE, error=str(error))
            after = await holds.find(self._live, volume, self._params.from_copy)
            if outcome is None or after is None:
                outcome = ss.Outcome(name=volume.name, error=holds.GONE, gone=True)
            elif after != held:
                outcome = ss.Outcome(name=volume.name, error="its local copy was set aside meanwhile")
            outcomes.append(outcome)
        return outcomes

    async def _receive_store(self) -> None:
        store = decoding.convert((await self._receive()).get("store"), ss.StoreParams)
        self._params = replace(self._params, repositories=store.repositories)
        self._parents = store.parents

    async def _skip_freeze(self) -> None:
        await self._await_turn()
        await self._channel.send({"frozen": True})
        await self._receive()

    async def _run_command(self, writer: Writer, command: str, deadline: float) -> None:
        running = asyncio.create_task(self._live.run_command(writer, command))
        try:
            async with asyncio.timeout_at(deadline):
                # Report every minute, because the leader gives up on a node that sends no progress.
                for minutes in count():
                    elapsed = f" ({minutes}m)" if minutes else ""
                    self._report(f"running the snapshot command in {writer.name}{elapsed}")
                    if (await asyncio.wait([running], timeout=60))[0]:
                        break
        except TimeoutError:
            raise VolumeError(
                f"the snapshot command in {writer.name} is still running after "
                f"{self._params.command_timeout:g}s: restart the task if it hangs, or raise the limit with "
                "'swarmpy snapshot configure --command-timeout'"
            ) from None
        finally:
            running.cancel()
        running.result()

    async def _choose_method(self, volume: LocalVolume, *, in_use: bool) -> None:
        """Choose whether the volume is read directly, or from its local copy after a freeze.

        Switching between a volume and its copy makes restic read every file. A volume that has a copy is
        therefore read directly only if it is unchanged since its last snapshot, which is then reused.
        """
        name = volume.name
        if name in self._methods:  # its snapshot command has run
            return
        self._methods[name] = ss.FREEZE
        if name in self._params.changing:
            return
        fingerprint = self._quiet[name] = await self._live.fingerprint(volume, QUIET_TIME)
        last = self._last_fingerprints.get(name)
        self._last_fingerprints[name] = fingerprint
        if not (fingerprint and fingerprint == last) and await self._live.has_copy(volume):
            return
        is_folder = is_path(name) or bound_path(volume.options)  # any process of the host can write to it
        if not in_use and not is_folder:
            self._unmounted.add(name)
            fingerprint = fingerprint or await self._live.fingerprint(volume, 0)
        if fingerprint:
            self._methods[name] = ss.UNCHANGED
            self._fingerprints[name] = fingerprint

    async def _precopy(self, volumes: list[LocalVolume], failed: dict[str, str]) -> None:
        loop = asyncio.get_running_loop()
        previous = math.inf
        for _ in range(MAX_PASSES):
            began = loop.time()
            for volume in volumes:
                if volume.name not in failed and self._methods[volume.name] in (ss.FREEZE, ss.DIRECT):
                    with _noting(failed, volume.name):
                        await self._live_pass(volume)
            seconds = loop.time() - began
            if not SHORT_PASS <= seconds < previous / 2:
                return
            previous = seconds

    async def _live_pass(self, volume: LocalVolume) -> None:
        """Make one pass while the writers run: update the local copy, or upload directly if no copy fits."""
        if self._methods[volume.name] == ss.FREEZE:
            doing = f"copying {volume.name}"
            self._report(doing)
            try:
                await self._live.update_copy(volume, partial(self._report_bytes, doing))
            except NoRoomError:
                if volume.name not in self._params.direct:
                    raise
                await self._channel.send({"direct": True})
                await self._receive_store()
                if volume.name not in self._params.repositories:
                    raise
                self._methods[volume.name] = ss.DIRECT
        if self._methods[volume.name] == ss.DIRECT:
            async with self._live.revisiting(volume):
                await self._direct_pass(volume)
            if error := self._direct[volume.name].error:
                raise VolumeError(f"no local copy fits, and it cannot be stored directly: {error}")

    async def _direct_pass(self, volume: LocalVolume) -> None:
        if last := self._direct.get(volume.name):
            self._parents[volume.name] = ss.Parent(last.restic_id, ss.DIRECT)
        outcome = await self._upload(volume)
        self._direct[volume.name] = replace(outcome, added=outcome.added + (last.added if last else 0))

    async def _await_turn(self) -> None:
        """Wait until the other volumes of the same instant are ready too."""
        began = self._live.cpu_time()
        await self._channel.send({"ready": True})
        self._parents = decoding.convert((await self._receive()).get("freeze"), dict[str, ss.Parent])
        self.others_cost = self._live.cpu_time() - began

    async def _freeze(self, copied: list[LocalVolume], direct: list[LocalVolume]) -> None:
        names = [volume.name for volume in (*copied, *direct)]
        limit = self._params.freeze_timeout
        writers = await self._live.writers(names)
        now = None
        async with AsyncExitStack() as stack:
            for volume in direct:
                await stack.enter_async_context(self._live.revisiting(volume))
            freeze = await stack.enter_async_context(self._live.freeze(copied, writers, limit))
            await self._await_turn()
            await freeze.begin()
            await self._channel.send({"frozen": True})
            await freeze.copy()
            with suppress(TimeoutError):  # the freeze has ended by then, and `end` says so
                async with asyncio.timeout(limit if writers or not direct else None):
                    for volume in direct:
                        await self._direct_pass(volume)
                    now = await self._live.writers(names)
                    await self._receive()
            self._frozen_for = await freeze.end()
        logger.info("volumes copied: volumes=%s frozen=%.2fs", ",".join(names), self._frozen_for)
        if now != [dataclasses.replace(writer, paused=True) for writer in writers]:
            raise DisturbedError("one of its containers started or stopped during the freeze")

    async def _upload(self, volume: LocalVolume) -> ss.Outcome:
        params = self._params
        method = self._methods[volume.name]
        parent = self._parents.get(volume.name)
        fingerprint = self._quiet.get(volume.name, "")
        saved_as = partial(ss.Outcome, name=volume.name, fingerprint=fingerprint)
        if parent is not None and fingerprint and parent.fingerprint == fingerprint:
            return saved_as(restic_id=parent.restic_id, method=parent.method, size=parent.size)
        # The parent is reused only if its method matches, because a file that was read during writes may be
        # older than its timestamps say.
        usable = parent is not None and (parent.method == method or {parent.method, method} == _EXACT)
        node_tag = f"node={params.node_name}".replace(",", "_")
        self._report(f"storing {volume.name}")
        try:
            saved = await self._restic.backup(
                params.repository or params.repositories[volume.name],
                self._live.directory(volume, copy=method == ss.FREEZE),
                DATA_DIRECTORY,
                host=params.host,
                tags=(*tags_of(VOLUME, params.snapshot_id), f"volume={stored_name(volume.name)}", node_tag),
                parent=parent.restic_id if parent and usable else "",
                live=method != ss.FREEZE,
                progress=partial(self._report_bytes, f"storing {volume.name}"),
            )
        except ResticError as error:
            return ss.Outcome(name=volume.name, method=method, error=str(error))
        frozen_for = round(self._frozen_for * SECOND) if method == ss.FREEZE else 0
        return saved_as(
            restic_id=saved.id,
            method=method,
            size=saved.size,
            added=saved.added,
            frozen_for=frozen_for,
        )

    async def _checked(self, volume: LocalVolume, outcome: ss.Outcome) -> ss.Outcome:
        """Turn the outcome into an error if the volume was read as unchanged, but has changed since."""
        if outcome.error or volume.name not in self._fingerprints:
            return outcome
        started = volume.name in self._unmounted and await self._live.writers([volume.name])
        if not started and await self._live.fingerprint(volume, 0) == self._fingerprints[volume.name]:
            return outcome
        return replace(outcome, restic_id="", error="it changed while it was read", disturbed=True)

    def _report(self, text: str) -> None:
        self._channel.try_send({"progress": text})

    def _report_bytes(self, text: str, size: int) -> None:
        self._report(f"{text} ({size >> 20:,} MiB)")
