"""A node's checks of the records that hold its local copies; see plan/releases/local_copies.py."""

from collections.abc import Sequence

from msgspec.structs import replace

from swarmpy.features.snapshots.port.live_volumes import LiveVolumes
from swarmpy.model.streams.snapshots import ANY_ASIDE, CopyRecord, Holds
from swarmpy.model.streams.volumes import LocalVolume

MAX_PASS_TIME = 3600.0
HELD = "its local copy is the way back from an earlier release, and is not stored yet"
GONE = "its local copy was replaced, or removed because the disk was full"


async def claim(live: LiveVolumes, volume: LocalVolume, holds: Holds, own: int = 0) -> bool:
    """Return whether the volume's copy may be changed, and if so, delete the record that holds it.

    The caller must hold the copy's lock.
    """
    record = await live.read_record(volume)
    if record is None:
        return True
    if record.number != own and not holds.has_ended(volume.name, record):
        return False
    await live.forget_record(volume)
    return True


async def is_intact(live: LiveVolumes, volume: LocalVolume, number: int) -> bool:
    """Return whether the volume's copy is complete and has this number.

    The record is proof of that, because whatever changes a copy alters its record first.
    """
    return await live.read_record(volume) == CopyRecord(number=number, state="complete")


async def find(live: LiveVolumes, volume: LocalVolume, number: int) -> LocalVolume | None:
    """Return the volume with its complete copy of this number selected, or None if it has none."""
    if not await is_intact(live, volume, number) and number in await live.asides(volume):
        volume = replace(volume, aside=number)
    return volume if await is_intact(live, volume, number) else None


async def sweep(live: LiveVolumes, volume: LocalVolume, holds: Holds) -> None:
    """Remove the volume's copies that were set aside, and that are no longer held."""
    if (volume.name, ANY_ASIDE) in holds.copies:
        return
    for number in await live.asides(volume):
        if holds.has_ended(volume.name, CopyRecord(number=number, state="complete")):
            await live.forget_record(replace(volume, aside=number))
            await live.remove_copy(replace(volume, aside=number))


async def last_pass(live: LiveVolumes, volumes: Sequence[LocalVolume]) -> None:
    """Make the copies exactly equal to their volumes, which no container may be using."""
    async with live.freeze(volumes, (), MAX_PASS_TIME) as freeze:
        await freeze.begin()
        await freeze.copy()
        await freeze.end()
