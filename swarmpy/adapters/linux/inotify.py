"""Tells whether the files in some directories have changed, without looking at each (inotify(7))."""

import ctypes
import os
from contextlib import suppress
from pathlib import Path

_libc = ctypes.CDLL(None)
_MODIFY, _MOVED_TO, _CREATE = 0x2, 0x80, 0x100
_READ_SIZE = 1 << 16


class DirectoryWatch:
    """Notifications queue until `take_changes`, and wake no thread. A watch ends with its directory."""

    def __init__(self) -> None:
        self._descriptor = -1

    def add(self, directory: Path) -> bool:
        """Watch a directory, and return whether that worked. The kernel limits the watches of each user."""
        if self._descriptor < 0:
            self._descriptor = _libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        mask = _MODIFY | _MOVED_TO | _CREATE
        return bool(_libc.inotify_add_watch(self._descriptor, bytes(directory), mask) >= 0)

    def take_changes(self) -> bool:
        """Return whether a file was written or added since the last call. This does not block."""
        has_changed = False
        with suppress(OSError):  # the queue is empty
            while os.read(self._descriptor, _READ_SIZE):
                has_changed = True
        return has_changed

    def close(self) -> None:
        """End all watches."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
        self._descriptor = -1
