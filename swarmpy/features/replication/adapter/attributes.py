"""The attributes of files that `chattr` sets."""

import fcntl
import os
import struct
from pathlib import Path

SYNCHRONOUS = 0x8
IMMUTABLE = 0x10
_FLAGS = struct.Struct("l")
_GET_FLAGS = 0x80006601 | _FLAGS.size << 16
_SET_FLAGS = 0x40006602 | _FLAGS.size << 16


def change(path: Path, attribute: int, *, on: bool) -> bool:
    """Set or clear an attribute, and return whether that worked. Not every file system has them. Blocks."""
    try:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            flags = _read(descriptor)
            fcntl.ioctl(descriptor, _SET_FLAGS, _FLAGS.pack(flags | attribute if on else flags & ~attribute))
            return bool(_read(descriptor) & attribute) == on
        finally:
            os.close(descriptor)
    except OSError:
        return False


def _read(descriptor: int) -> int:
    [flags] = _FLAGS.unpack(fcntl.ioctl(descriptor, _GET_FLAGS, bytes(_FLAGS.size)))
    return int(flags)
