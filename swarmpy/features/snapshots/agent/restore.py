"""Fills one of this node's volumes from a snapshot or from its local copy; see model/streams/volumes.py."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress

from msgspec.structs import replace

from swarmpy.agent.volumes import check_target, commit
from swarmpy.features.snapshots.agent import holds
from swarmpy.features.snapshots.port.live_volumes import LiveVolumes
from swarmpy.features.snapshots.port.restic import Restic, ResticError
from swarmpy.model.calls import DONE
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.snapshots import DATA_DIRECTORY, is_path
from swarmpy.model.storage import bound_path
from swarmpy.model.streams.volumes import RESTORE, ImportParams, LocalVolume, RestoreParams, WriteBackParams
from swarmpy.ports import Channel, StagedVolume, VolumeError, Volumes

SIZE_INTERVAL = 2.0
"""Minimum seconds between the measurements of a restore, which take at most a tenth of its time."""


async def restore_volume(
    volumes: Volumes, live: LiveVolumes, restic: Restic, channel: Channel, params: RestoreParams
) -> None:
    """Read the snapshot into staging space, and commit that if the manager says so."""
    target = params.target
    directory = ""

    async def read(path: str) -> None:
        nonlocal directory
        directory = f"{path}/{DATA_DIRECTORY}"
        await restic.restore(params.repository, params.snapshot, path)

    if folder := await _folder_of(volumes, target):
        await live.binds.check_target(replace(target, name=folder))
        if not is_path(target.name):
            # Create the volume first, so that a snapshot can keep the folder's present files.
            await live.binds.define(target)
    else:
        await check_target(volumes, target, idle=False)
    async with volumes.stage(target.size) as staged:
        await channel.send({"ready": True})
        filling = asyncio.create_task(staged.fill(read, DATA_DIRECTORY), name="volume-restore")
        try:
            await _report_size(channel, staged, until=filling)
        finally:
            filling.cancel()
            await asyncio.wait([filling])  # restic must be gone before its directory is removed
        try:
            filling.result()
        except ResticError as error:
            raise FailedPrecondition(str(error)) from None
        if folder:
            await _commit_bind(live, channel, directory, target, folder)
        else:
            await commit(volumes, channel, staged, target)


async def _folder_of(volumes: Volumes, target: ImportParams) -> str:
    """Return the host folder that has the target's files, or "" if they are in the Engine's directory."""
    if is_path(target.name):
        return target.name
    found = await volumes.find(target.name)
    return bound_path(found[0].options if found else target.options)


async def _commit_bind(
    live: LiveVolumes, channel: Channel, staged: str, target: ImportParams, folder: str
) -> None:
    await channel.send({"staged": True})
    if (await channel.recv()).get("commit"):
        await _require_no_writer(live, target.name, folder)
        await live.binds.replace(replace(target, name=folder), staged)
        await channel.send(RESTORE.encode_reply(DONE))


async def _require_no_writer(live: LiveVolumes, name: str, folder: str) -> None:
    if names := [writer.name for writer in await live.writers({name, folder})]:
        raise FailedPrecondition(f"{name} is in use by container {', '.join(names)}: stop that first")


async def write_back(volumes: Volumes, live: LiveVolumes, channel: Channel, params: WriteBackParams) -> None:
    """Overwrite a volume with the files of its held copy once the manager commits.

    The copy is not changed.
    """
    target = params.target
    async with _held_copy(volumes, live, params):
        await channel.send({"ready": True})
    await channel.send({"staged": True})
    if (await channel.recv()).get("commit"):
        async with live.locks.held([target.name]), _held_copy(volumes, live, params) as volume:
            if folder := await _folder_of(volumes, target):
                await _require_no_writer(live, target.name, folder)
            else:
                await check_target(volumes, target, idle=True)
            await live.write_back(volume)
        await channel.send(RESTORE.encode_reply(DONE))


@asynccontextmanager
async def _held_copy(
    volumes: Volumes, live: LiveVolumes, params: WriteBackParams
) -> AsyncIterator[LocalVolume]:
    """Yield the volume, and keep its held copy during the block.

    Raises FailedPrecondition if the copy is gone.
    """
    name = params.target.name
    async with AsyncExitStack() as stack:
        if is_path(name):
            found = [await stack.enter_async_context(live.binds.attached(name))]
        else:
            found = await volumes.find(name)
            if found and bound_path(found[0].options):
                found = [await stack.enter_async_context(live.binds.bound(found[0]))]
        await stack.enter_async_context(live.reserving(found))
        if not found or (volume := await holds.find(live, found[0], params.copy)) is None:
            raise FailedPrecondition(f"volume {name} cannot go back: {holds.GONE}")
        yield volume


async def _report_size(channel: Channel, staged: StagedVolume, until: asyncio.Task[None]) -> None:
    """Send the staged bytes until the task ends. Sending fails once the manager has given up."""
    loop = asyncio.get_running_loop()
    interval = SIZE_INTERVAL
    size = 0
    while not (await asyncio.wait([until], timeout=interval))[0]:
        started = loop.time()
        with suppress(VolumeError):
            size = await staged.size()
        interval = max(SIZE_INTERVAL, 10 * (loop.time() - started))
        await channel.send({"bytes": size})
