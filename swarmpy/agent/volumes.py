"""Stream handlers that list, remove and copy this node's volumes (model/streams/volumes.py)."""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import aclosing, suppress

import msgspec
from msgspec.structs import replace

from swarmpy.model import decoding
from swarmpy.model.calls import DONE, Done
from swarmpy.model.errors import AlreadyExists, FailedPrecondition, NotFound, Unavailable, Unimplemented
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.snapshots import VOLUME_LABEL
from swarmpy.model.streams import volumes as vs
from swarmpy.ports import (
    Body,
    Channel,
    Engine,
    EngineError,
    EngineUnavailableError,
    NodeClock,
    StagedVolume,
    VolumeError,
    Volumes,
)
from swarmpy.streams.calls import Handler, answer, handle

logger = logging.getLogger(__name__)

SIZE_TIMEOUT = 10.0
"""Seconds for measuring the volumes of one listing. The rest are listed without a size."""
CLEANUP_RETRY_INTERVAL = 5.0
"""Seconds between attempts to remove abandoned staging space. At boot, the Engine starts later."""
EXPIRY_INTERVAL = 3600.0
"""Seconds between searches for volumes that have expired."""
PROGRESS_INTERVAL = 0.2
"""Minimum seconds between two progress reports during a pass of an incremental copy."""


class VolumeStreams:
    """Serves the volume streams of one node."""

    def __init__(self, volumes: Volumes, engine: Engine, clock: NodeClock) -> None:
        self._clock = clock
        self._volumes = volumes
        self._engine = engine

    def handlers(self) -> list[Handler]:
        """Return the handlers of the calls that it serves."""
        handlers = [
            handle(vs.LIST, self._list),
            answer(vs.MARK, self._mark),
            answer(vs.REMOVE, self._remove),
            answer(vs.RENAME, self._rename),
            handle(vs.EXPORT, self._export),
            handle(vs.IMPORT, self._import),
            handle(vs.SEND, self._send),
            handle(vs.RECEIVE, self._receive),
        ]
        return [with_cluster_errors(handler) for handler in handlers]

    async def remove_abandoned(self) -> None:
        """Remove what interrupted imports left behind, retrying until that succeeds."""
        while True:
            try:
                return await self._volumes.remove_abandoned()
            except (EngineError, VolumeError) as error:
                logger.debug("cannot remove abandoned staging volumes, retrying: error=%s", error)
            await asyncio.sleep(CLEANUP_RETRY_INTERVAL)

    async def remove_expired(self) -> None:
        """Periodically remove the unused volumes whose mark has expired.

        A task that takes such a volume over writes a new mark, which keeps the volume from expiring.
        """
        while True:
            await asyncio.sleep(EXPIRY_INTERVAL)
            try:
                for volume in await self._volumes.find():
                    mark = await self._volumes.read_mark(volume)
                    if mark is not None and 0 < mark.until < self._clock.now() and not volume.containers:
                        await self._volumes.remove(volume.name)
                        logger.info("expired volume removed: volume=%s", volume.name)
            except (EngineError, VolumeError) as error:
                logger.info("cannot remove expired volumes, retrying later: error=%s", error)

    async def _list(self, channel: Channel, params: vs.ListParams) -> None:
        volumes = await self._volumes.find(params.name)
        if params.survey:
            volumes = [await self._surveyed(volume) for volume in volumes if volume.name in params.survey]
        with suppress(TimeoutError):
            async with asyncio.timeout(SIZE_TIMEOUT):
                for index, volume in enumerate(volumes):
                    if params.sizes and volume.on_disk:
                        with suppress(VolumeError):  # removed meanwhile
                            volumes[index] = replace(volume, size=await self._volumes.size(volume))
                            copies = await self._volumes.copies_size(volume)
                            volumes[index] = replace(volumes[index], copies_size=copies)
        for volume in volumes:
            await channel.send(vs.LIST.encode_reply(vs.ListReply(volume=volume)))
        await channel.send(vs.LIST.encode_reply(vs.ListReply(end=True)))

    async def _surveyed(self, volume: vs.LocalVolume) -> vs.LocalVolume:
        empty = False
        with suppress(VolumeError):  # removed meanwhile, or unreadable
            empty = volume.on_disk and await self._volumes.is_empty(volume)
        return replace(volume, empty=empty, mark=await self._volumes.read_mark(volume))

    async def _mark(self, params: vs.MarkParams) -> Done:
        await self._volumes.write_mark(params.name, params.mark)
        return DONE

    async def _remove(self, params: vs.RemoveParams) -> Done:
        """Remove a volume, and first the containers of finished tasks, which would keep it in use."""
        volume = await self._get(params.name)
        if users := [item.name for item in volume.containers if item.running or not item.task_id]:
            raise FailedPrecondition(
                f"volume {volume.name} is in use by container {', '.join(users)}: remove that first"
            )
        for container in volume.containers:
            # Keep the container's other volumes: those that its image declares may hold data that must stay.
            await self._engine.remove(container.id, keep_volumes=True)
        await self._volumes.remove(volume.name)
        logger.info("volume removed: volume=%s", volume.name)
        return DONE

    async def _rename(self, params: vs.RenameParams) -> Done:
        volume = await self._get(params.name)
        vs.check_access(volume, idle=True)
        labels = {key: value for key, value in volume.labels.items() if key == NAMESPACE_LABEL}
        target = vs.ImportParams(name=params.new_name, labels=labels | {VOLUME_LABEL: "false"})
        await check_target(self._volumes, target, idle=True)
        await self._volumes.move_files(volume, target)
        with suppress(FailedPrecondition):  # a stopped standalone container keeps the empty volume
            await self._remove(vs.RemoveParams(name=volume.name))
        return DONE

    async def _export(self, channel: Channel, params: vs.VolumeParams) -> None:
        checksum = vs.Checksum()
        volume = await self._get(params.name)
        vs.check_access(volume, idle=params.idle)
        async with aclosing(self._volumes.archive(volume)) as archive:
            async for data in archive:
                checksum.update(data)
                await channel.send({"data": data})
        vs.check_access(await self._get(params.name), idle=params.idle)
        await channel.send(vs.EXPORT.encode_reply(vs.ExportReply(checksum)))

    async def _import(self, channel: Channel, params: vs.ImportParams) -> None:
        await check_target(self._volumes, params, idle=False)  # the manager stops tasks only for the commit
        async with self._volumes.stage(params.size) as staged:
            await channel.send({"ready": True})
            replaced = await self._volumes.find(params.name)
            await staged.extract(_receive_archive(channel), next(iter(replaced), None))
            await commit(self._volumes, channel, staged, params)

    async def _send(self, channel: Channel, params: vs.VolumeParams) -> None:
        name = params.name
        volume = await self._get(name)
        vs.check_access(volume)
        if obstacle := await self._volumes.check_incremental(volume):
            raise Unimplemented(obstacle)
        async for kind in _passes(channel):
            idle = kind is not vs.Pass.PRECOPY
            volume = await self._get(name)
            vs.check_access(volume, idle=idle)
            await self._volumes.send(volume, _ChannelLink(channel), kind)
            if kind is vs.Pass.VERIFY:
                vs.check_access(await self._get(name), idle=True)

    async def _receive(self, channel: Channel, params: vs.ImportParams) -> None:
        if obstacle := await self._volumes.check_incremental():
            raise Unimplemented(obstacle)
        await check_target(self._volumes, params, idle=False)
        async with self._volumes.stage(params.size) as staged:
            first = True
            async for kind in _passes(channel):
                old_copies = await self._volumes.find(params.name) if first else []
                await staged.receive(_ChannelLink(channel), kind, next(iter(old_copies), None))
                first = False
            await commit(self._volumes, channel, staged, params)

    async def _get(self, name: str) -> vs.LocalVolume:
        found = await self._volumes.find(name) if name else []
        if not found:
            raise NotFound(f"volume {name} not found")
        return found[0]


async def check_target(volumes: Volumes, params: vs.ImportParams, *, idle: bool) -> None:
    """Raise ClusterError unless the volume's content may be replaced."""
    for volume in await volumes.find(params.name):
        vs.check_access(volume, idle=idle)
        if not params.overwrite and not await volumes.is_empty(volume):
            raise AlreadyExists(f"volume {volume.name} is not empty: use --overwrite to replace it")


async def commit(volumes: Volumes, channel: Channel, staged: StagedVolume, params: vs.ImportParams) -> None:
    """Tell the manager that the files are staged, and make them the volume's content if it says so."""
    await channel.send({"staged": True})
    if (await channel.recv()).get("commit"):
        await check_target(volumes, params, idle=True)
        await staged.commit(params)
        logger.info("volume imported: volume=%s", params.name)
        await channel.send(msgspec.to_builtins(DONE))  # before the cleanup, which may take long


class _ChannelLink:
    """Implements `CopyLink` with the `data` and `bytes` messages of a stream."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._next_report = 0.0

    async def read(self) -> bytes:
        return decoding.convert((await self._channel.recv()).get("data"), bytes)

    async def write(self, data: bytes) -> None:
        await self._channel.send({"data": data})

    def report(self, size: int) -> None:
        if (now := asyncio.get_running_loop().time()) >= self._next_report:
            self._next_report = now + PROGRESS_INTERVAL
            self._channel.try_send({"bytes": size})


async def _passes(channel: Channel) -> AsyncIterator[vs.Pass]:
    """Yield each pass that the manager asks for, and confirm it to the manager once the caller has run it.

    `Pass.VERIFY` is the last pass.
    """
    await channel.send({"ready": True})
    kind = None
    while kind is not vs.Pass.VERIFY:
        kind = decoding.convert((await channel.recv()).get("pass"), vs.Pass)
        yield kind
        await channel.send({"passed": True})


async def _receive_archive(channel: Channel) -> AsyncIterator[bytes]:
    """Yield an archive's chunks, and at its end verify the sender's checksum."""
    checksum = vs.Checksum()
    while "end" not in (message := await channel.recv()):
        checksum.update(message["data"])
        yield message["data"]
    if decoding.convert(message["end"], vs.Checksum) != checksum:
        raise Unavailable("the archive was corrupted in transit: try again")


def with_cluster_errors(handler: Handler) -> Handler:
    """Wrap `handler` so that the errors of the Engine and of volumes reach the manager."""

    async def serve(channel: Channel, params: Body) -> None:
        try:
            await handler.serve(channel, params)
        except EngineUnavailableError as error:
            raise Unavailable(str(error)) from None
        except (EngineError, VolumeError) as error:
            raise FailedPrecondition(str(error)) from None

    return Handler(handler.kind, serve)
