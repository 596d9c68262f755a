"""The file from which a node takes part in its floating addresses after a boot without a leader."""

import logging

from swarmpy.agent.journal import DIRECTORY, add_checksum, verify_checksum
from swarmpy.model import codec
from swarmpy.model.network.floating import FloatingAssignments
from swarmpy.ports import Disk

logger = logging.getLogger(__name__)

FILE = f"{DIRECTORY}/addresses"


def load(disk: Disk) -> FloatingAssignments | None:
    """Return the saved assignments, or None if the file is missing or damaged."""
    try:
        return codec.decode(FloatingAssignments, verify_checksum(disk.read(FILE)))
    except (codec.CodecError, OSError) as error:
        logger.warning("cannot read the saved floating addresses, waiting for the leader: error=%s", error)
        return None


def save(disk: Disk, assignments: FloatingAssignments) -> None:
    """Save the assignments durably. Raises OSError."""
    disk.mkdir(DIRECTORY)
    disk.replace(FILE, add_checksum(codec.encode(assignments)))
