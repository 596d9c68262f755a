"""What this manager has sent but not yet recorded in the cluster state. It survives a restart."""

import logging

import msgspec

from swarmpy.model import decoding
from swarmpy.model.commands import RecordOutage
from swarmpy.ports import Disk

logger = logging.getLogger(__name__)

FILE = "notifications.json"


class _Content(msgspec.Struct):
    delivered: dict[str, int] = {}
    outage: RecordOutage | None = None


class Journal:
    """`delivered` has the number of the last message that each receiver accepted, by its ID."""

    def __init__(self, disk: Disk, content: _Content) -> None:
        self._disk = disk
        self.delivered = content.delivered
        self.outage = content.outage

    @classmethod
    async def load(cls, disk: Disk) -> Journal:
        """Read the file. Without it, the worst that can happen is a repeated message."""
        try:
            return cls(disk, decoding.from_json(await disk.run_blocking(lambda: disk.read(FILE)), _Content))
        except OSError, msgspec.DecodeError:
            return cls(disk, _Content())

    async def save(self) -> None:
        """Write the file, if the disk allows it. A full disk is a reason to notify, not to stop."""
        data = msgspec.json.encode(_Content(self.delivered, self.outage))
        try:
            await self._disk.run_blocking(lambda: self._disk.replace(FILE, data))
        except OSError as error:
            logger.warning("cannot save sent notifications: error=%s", error)
