"""Fills one of this node's volumes from a snapshot (`RESTORE` in model/streams/volumes.py)."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial

from swarmpy.agent.volumes import check_target, commit
from swarmpy.features.snapshots.port.restic import Restic, ResticError
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.snapshots import DATA_DIRECTORY
from swarmpy.model.streams.volumes import RestoreParams
from swarmpy.ports import Channel, StagedVolume, VolumeError, Volumes

SIZE_INTERVAL = 2.0
"""Minimum seconds between the measurements of a restore, which take at most a tenth of its time."""


async def restore_volume(volumes: Volumes, restic: Restic, channel: Channel, params: RestoreParams) -> None:
    """Read the snapshot into staging space, and commit that if the manager says so."""
    await check_target(volumes, params.target, idle=False)
    async with volumes.stage(params.target.size) as staged:
        await channel.send({"ready": True})
        read = partial(restic.restore, params.repository, params.snapshot)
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
        await commit(volumes, channel, staged, params.target)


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
