"""Extended attributes that hold MessagePack, and so follow their files through moves, snapshots and exports.

They are in the `trusted` namespace, which containers can neither see nor write. A task may put a link
anywhere, at any time, so only the paths from `opened` are followed. All functions block, and raise OSError.
"""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import cast

import msgspec

from swarmpy.model import decoding

_DESCRIPTORS = Path("/proc/self/fd")
_PREFIX = "trusted.swarmpy."


@contextmanager
def opened(directory: Path) -> Iterator[Path]:
    """Yield a path that keeps leading to this directory. Raises NotADirectoryError for a link."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        yield _DESCRIPTORS / str(descriptor)
    finally:
        os.close(descriptor)


def is_descriptor(path: Path) -> bool:
    """Return whether a path is from `opened`."""
    return path.parent == _DESCRIPTORS


def read[T](entry: Path, name: str, kind: type[T]) -> T | None:
    """Return an attribute, or None if it is missing or invalid. An imported archive can set any."""
    try:
        value = os.getxattr(entry, _PREFIX + name, follow_symlinks=is_descriptor(entry))
        return cast(T, decoding.from_msgpack(value, kind))
    except msgspec.DecodeError:
        return None
    except OSError as error:
        if error.errno in (errno.ENODATA, errno.ENOTSUP):
            return None
        raise


def names(entry: Path) -> list[str]:
    """Return the names of a file's attributes."""
    found = os.listxattr(entry, follow_symlinks=False)
    return [name.removeprefix(_PREFIX) for name in found if name.startswith(_PREFIX)]


def write(entry: Path, name: str, value: object) -> None:
    """Set an attribute, unless the file system has none."""
    try:
        data = msgspec.msgpack.encode(value)
        os.setxattr(entry, _PREFIX + name, data, follow_symlinks=is_descriptor(entry))
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
