"""Lists the files that a container has written, from the directories of its overlay file system."""

import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice

from swarmpy.plan.agent.tasks.layer_databases import is_ignored

MAX_FILES = 20_000


def written_files(upper: str, lowers: Sequence[str]) -> list[str]:
    """Return the paths in the container of its new and changed files, except for caches. This blocks."""
    files = islice(_regular_files(upper), MAX_FILES)
    return [path for path, info in files if not _is_as_in_image(path, info, lowers)]


def _regular_files(upper: str) -> Iterator[tuple[str, os.stat_result]]:
    """The container may be running, so no link is followed. A deleted file shows here as a device."""
    for folder, folders, names, descriptor in os.fwalk(upper):
        prefix = folder.removeprefix(upper)
        folders[:] = [name for name in folders if name.isprintable() and not is_ignored(f"{prefix}/{name}")]
        for name in filter(str.isprintable, names):
            with suppress(FileNotFoundError):
                info = os.lstat(name, dir_fd=descriptor)
                if stat.S_ISREG(info.st_mode):
                    yield f"{prefix}/{name}", info


def _is_as_in_image(path: str, info: os.stat_result, lowers: Sequence[str]) -> bool:
    """The kernel copies a file up as soon as it is opened for writing, which SQLite does just to read it."""
    for lower in lowers:
        with suppress(OSError):
            original = os.lstat(lower + path)
            return (original.st_size, original.st_mtime_ns) == (info.st_size, info.st_mtime_ns)
    return False
