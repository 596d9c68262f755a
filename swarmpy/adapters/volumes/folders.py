"""Creates the folders of a volume that stands for a project's empty folder. All functions block."""

from __future__ import annotations

import os
import stat
from contextlib import ExitStack, suppress

from swarmpy.plan.agent.tasks.mounts import VolumeFolders

_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
"""Running tasks may put links in the volume, so each directory is opened from its parent's descriptor."""


def create(mountpoint: str, wanted: VolumeFolders) -> None:
    """Add the missing folders, and leave alone whatever tasks have made of the others. Raises OSError."""
    root = os.open(mountpoint, _FLAGS)
    try:
        found = os.fstat(root)
        if (found.st_uid, stat.S_IMODE(found.st_mode)) == (0, 0o755) and _is_empty(root):
            _hand_over(root, wanted)
        for path in wanted.paths:
            with suppress(NotADirectoryError):  # a file or a link has taken its place
                _create_path(root, path, wanted)
    finally:
        os.close(root)


def _is_empty(directory: int) -> bool:
    with os.scandir(directory) as entries:
        return next(entries, None) is None


def _create_path(root: int, path: str, wanted: VolumeFolders) -> None:
    with ExitStack() as opened:
        directory = root
        for name in path.split("/"):
            is_new = False
            with suppress(FileExistsError):
                os.mkdir(name, dir_fd=directory)
                is_new = True
            directory = os.open(name, _FLAGS, dir_fd=directory)
            opened.callback(os.close, directory)
            if is_new:
                _hand_over(directory, wanted)


def _hand_over(directory: int, wanted: VolumeFolders) -> None:
    """Give a directory to the container's user.

    Any user may write, because an image often changes its user only after it has started.
    """
    os.fchown(directory, wanted.uid, wanted.gid)
    os.fchmod(directory, 0o777)
