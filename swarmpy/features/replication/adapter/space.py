"""What a copy takes on the node's disks."""

import shutil
from pathlib import Path

STORAGE = "swarmpy-replicas"
"""The directory of the backing files, in the Engine's data directory."""
RECORDS = "replicas"
"""The directory of the copies' records, in the state directory."""
RESERVED_BYTES = 512 << 20
"""Disk space that copies leave free for the node's tasks and its Raft log."""
_MIB = 1 << 20
_BYTES_PER_BITMAP_BYTE = 8 * 4096


def metadata_size(size: int) -> int:
    """Return the bytes of DRBD's metadata for a copy of that size."""
    return (size // _BYTES_PER_BITMAP_BYTE // _MIB + 2) * _MIB


def room(directory: Path) -> int:
    """Return the size of the largest copy, in whole MiB, that fits on the directory's file system. Blocks."""
    free = shutil.disk_usage(directory).free - RESERVED_BYTES
    return max(free - metadata_size(free), 0) // _MIB * _MIB
