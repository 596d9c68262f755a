"""Resets other processes' TCP sockets through a copy of their descriptors, with pidfd_getfd(2). Blocking."""

import ctypes
import os
from collections.abc import Iterator, Set
from contextlib import ExitStack, suppress
from pathlib import Path

from swarmpy import syscalls

_UNSPECIFIED = bytes(16)
"""A struct sockaddr of the family AF_UNSPEC. Connecting to it resets a TCP connection."""

_libc = ctypes.CDLL(None, use_errno=True)


def disconnect(inodes: Set[int]) -> None:
    """Reset these sockets of the calling thread's network namespace. Raises OSError."""
    namespace = Path("/proc/thread-self/ns/net").readlink()
    wanted = {f"socket:[{inode}]" for inode in inodes}
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # it exited, or is hidden
            if (process / "ns/net").readlink() == namespace or int(process.name) == os.getpid():
                for number, target in _descriptors(process):
                    if target in wanted:
                        _reset(int(process.name), number, inodes)
                        wanted.remove(target)


def _descriptors(process: Path) -> Iterator[tuple[int, str]]:
    for link in list((process / "fd").iterdir()):
        with suppress(FileNotFoundError):
            yield int(link.name), str(link.readlink())


def _reset(pid: int, number: int, inodes: Set[int]) -> None:
    with ExitStack() as stack:
        process = syscalls.pidfd_open(pid)
        stack.callback(os.close, process)
        try:
            copy = syscalls.pidfd_getfd(process, number)
        except OSError:
            return  # it was closed meanwhile
        stack.callback(os.close, copy)
        if os.fstat(copy).st_ino in inodes and _libc.connect(copy, _UNSPECIFIED, len(_UNSPECIFIED)):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
