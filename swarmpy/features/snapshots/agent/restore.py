"""Fills one of this node's volumes from a snapshot (`RESTORE` in model/streams/volumes.py)."""

import asyncio
from contextlib import suppress

from swarmpy.agent.volumes import check_target, commit
from swarmpy.features.snapshots.port.live_volumes import LiveVolumes
from swarmpy.features.snapshots.port.restic import Restic, ResticError
from swarmpy.model.calls import DONE
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.snapshots import DATA_DIRECTORY, is_path
from swarmpy.model.streams.volumes import RESTORE, ImportParams, RestoreParams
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

    if is_path(target.name):
        await live.binds.check_target(target)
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
        if is_path(target.name):
            await _commit_bind(live, channel, directory, target)
        else:
            await commit(volumes, channel, staged, target)


async def _commit_bind(live: LiveVolumes, channel: Channel, staged: str, target: ImportParams) -> None:
    await channel.send({"staged": True})
    if (await channel.recv()).get("commit"):
        if names := [writer.name for writer in await live.writers([target.name])]:
            raise FailedPrecondition(
                f"{target.name} is in use by container {', '.join(names)}: stop that first"
            )
        await live.binds.replace(target, staged)
        await channel.send(RESTORE.encode_reply(DONE))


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
