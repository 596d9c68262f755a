"""Finds the SQLite databases that a container has written, in the directories of its overlay file system."""

import os
import stat
from collections.abc import Sequence
from contextlib import suppress

from swarmpy.model.databases import SQLITE_HEADER
from swarmpy.plan.agent.tasks.layer_databases import WAL_SUFFIX, database_of, is_ignored

_SMALLEST_PAGE = 512


def written_databases(upper: str, lowers: Sequence[str]) -> set[str]:
    """Return the paths, as the container sees them, of the SQLite databases that it has written. Blocks.

    `upper` is the container's writable layer, and `lowers` are the image's layers. No symbolic link is
    followed, because the container may be running.
    """
    found = set()
    for folder, folders, names, descriptor in os.fwalk(upper):
        prefix = folder.removeprefix(upper)
        folders[:] = [name for name in folders if name.isprintable() and not is_ignored(f"{prefix}/{name}")]
        for name in filter(str.isprintable, names):
            path = f"{prefix}/{name}"
            with suppress(OSError):  # the task has removed or replaced it
                info = os.lstat(name, dir_fd=descriptor)
                has_pages = info.st_size % _SMALLEST_PAGE == 0 or name.endswith(WAL_SUFFIX)
                if stat.S_ISREG(info.st_mode) and has_pages and not _is_as_in_image(path, info, lowers):
                    found.add(database_of(path, _start_of(name, descriptor)))
    return found - {""}


def _start_of(name: str, folder: int) -> bytes:
    with open(os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=folder), "rb", 0) as file:
        return file.read(len(SQLITE_HEADER)) or b""


def _is_as_in_image(path: str, info: os.stat_result, lowers: Sequence[str]) -> bool:
    """Return whether a file in the writable layer has the same size and modification time as in the image.

    Being in that layer does not prove a change: the kernel copies a file there as soon as it is opened for
    writing, and SQLite opens a database that way even to read it.
    """
    for lower in lowers:
        with suppress(OSError):
            original = os.lstat(lower + path)
            return (original.st_size, original.st_mtime_ns) == (info.st_size, info.st_mtime_ns)
    return False
