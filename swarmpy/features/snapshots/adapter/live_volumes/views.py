"""Mounts the source of a bind mount so that it looks like a volume, and writes restored files back to it.

A view is a directory whose entry `_data` is the source, or holds it as `file`. The mount is not recursive,
so it shows nothing of the mounts below the source. Functions block, and raise OSError.
"""

import ctypes
import errno
import os
import sys
from pathlib import Path

from swarmpy.adapters.volumes import confine
from swarmpy.features.snapshots.adapter.live_volumes import mirror

DATA, FILE = "_data", "file"
_DETACH, _PRIVATE = 2, 1 << 18
_libc = ctypes.CDLL(None, use_errno=True)


def attach(source: str, view: Path, flags: int = confine.RDONLY) -> None:
    """Mount `source`, a path without links, in a view. No other mount namespace gets the mount."""
    detach(view)
    (view / DATA).mkdir(mode=0o755, parents=True, exist_ok=True)
    confine.mount(str(view), str(view), confine.BIND)
    confine.mount("", str(view), _PRIVATE)
    with mirror.opened(source, os.O_PATH) as descriptor:
        handle = f"/proc/self/fd/{descriptor}"
        if os.readlink(handle) != source:  # a container may control a directory on the way
            raise OSError(errno.ELOOP, "it was replaced by a link")
        target = view / DATA if os.path.isdir(handle) else view / DATA / FILE
        if not target.exists():
            target.touch()
        confine.mount(handle, str(target), confine.BIND)
    confine.mount("", str(target), _PRIVATE)
    confine.mount("", str(target), confine.BIND | confine.REMOUNT | flags)


def detach(view: Path) -> None:
    """Unmount a view, if it is mounted."""
    _libc.umount2(bytes(view), _DETACH)


def make_writable(data: Path) -> None:
    """If `data` is the entry of a read-only view, remount it writable for this process only."""
    for target in (data, data / FILE):
        if target.exists() and os.statvfs(target).f_flag & os.ST_RDONLY:
            confine.unshare_mounts()
            confine.mount("", str(target), confine.BIND | confine.REMOUNT)


def main(staged: str, source: str) -> None:
    """Make `source` equal to the directory `staged`, in place. A mount point could not be renamed."""
    view = Path(staged).with_name("view")
    try:
        confine.unshare_mounts()  # the writable mount ends with this process
        attach(source, view, 0)
        mirror.Mirror(Path(staged), view / DATA, final=True).run()
    except OSError as error:
        sys.exit(error.strerror)
