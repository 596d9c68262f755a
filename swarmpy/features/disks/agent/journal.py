"""The file in which an agent keeps its image ledger and the state of its disks."""

import logging

import msgspec

from swarmpy.agent.journal import DIRECTORY, add_checksum, verify_checksum
from swarmpy.features.disks.plan.ledger import Ledger
from swarmpy.model import codec
from swarmpy.model.disks import DiskPressure
from swarmpy.ports import Disk

logger = logging.getLogger(__name__)

DISKS_FILE = f"{DIRECTORY}/disks"


class SavedDisks(msgspec.Struct, frozen=True, kw_only=True):
    """The content of the disks file."""

    ledger: Ledger = Ledger()
    pressure: DiskPressure | None = None
    threshold: int = 0


def load_disks(disk: Disk) -> SavedDisks:
    """Load the disks file. A missing or damaged one reads as empty, which makes all images the user's."""
    try:
        return codec.decode(SavedDisks, verify_checksum(disk.read(DISKS_FILE)))
    except FileNotFoundError:
        return SavedDisks()
    except (codec.CodecError, OSError) as error:
        logger.warning("cannot read the image ledger, keeping all pulled images: error=%s", error)
        return SavedDisks()


def save_disks(disk: Disk, saved: SavedDisks) -> None:
    """Durably save the disks file. Raises OSError."""
    disk.mkdir(DIRECTORY)
    disk.replace(DISKS_FILE, add_checksum(codec.encode(saved)))
