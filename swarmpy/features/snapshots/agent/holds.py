"""A node's checks of the records that hold its local copies; see plan/releases/local_copies.py."""

from swarmpy.features.snapshots.port.live_volumes import LiveVolumes
from swarmpy.model.streams.snapshots import CopyRecord, Holds
from swarmpy.model.streams.volumes import LocalVolume

HELD = "its local copy is the way back from an earlier release, and is not stored yet"
GONE = "its local copy was replaced, or removed because the disk was full"


async def claim(live: LiveVolumes, volume: LocalVolume, holds: Holds, own: int = 0) -> bool:
    """Return whether the copy may be changed, and if so, delete its record. The caller has its lock."""
    record = await live.read_record(volume)
    if record is None:
        return True
    if record.number != own and not holds.has_ended(volume.name, record):
        return False
    await live.forget_record(volume)
    return True


async def is_intact(live: LiveVolumes, volume: LocalVolume, number: int) -> bool:
    """Return whether the copy is the complete one with this number. Any change first alters the record."""
    return await live.read_record(volume) == CopyRecord(number=number, state="complete")
