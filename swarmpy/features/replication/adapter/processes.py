"""Finds and kills the processes that use a mounted copy. All calls block.

They are found in /proc, because the Engine hangs on a container whose I/O is frozen.
"""

import os
import signal
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from swarmpy.features.replication.adapter.writeback import TEST_FILE

_SPARED = ("dockerd", "containerd")
"""The programs that are not killed. They copy files into volumes, but confirm no writes to anybody."""


def users(device: int, mount_points: Sequence[str]) -> set[int]:
    """Return the processes that have a mount of their own of the device, or write to a file on it.

    `mount_points` are the ends of the paths at which the host has it, that of its top directory first.
    Other mount namespaces inherit those.
    """
    host = Path("/proc/self/ns/mnt").readlink()
    has_mount = {host: False}
    found = set()
    for process in Path("/proc").iterdir():
        if not process.name.isdigit() or int(process.name) in (1, os.getpid()):
            continue
        with suppress(OSError):  # it has exited
            namespace = (process / "ns/mnt").readlink()
            if namespace not in has_mount:
                has_mount[namespace] = _has_own_mount(process, device, mount_points)
            uses = has_mount[namespace] or _writes_below(process, mount_points)
            if uses and (process / "comm").read_text(errors="replace").strip() not in _SPARED:
                found.add(int(process.name))
    return found


def kill_users(device: int, mount_points: Sequence[str]) -> None:
    """Send SIGKILL to the users, and to what they fork meanwhile. Those that wait for I/O exit only later,
    but run none of their own code again.
    """
    killed: set[int] = set()
    while new := users(device, mount_points) - killed:
        for pid in new:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        killed |= new


def _has_own_mount(process: Path, device: int, mount_points: Sequence[str]) -> bool:
    number = f"{os.major(device)}:{os.minor(device)}"
    mounts = (
        line.split(" ") for line in (process / "mountinfo").read_text(errors="replace").split("\n") if line
    )
    return any(fields[2] == number and not fields[4].endswith(tuple(mount_points)) for fields in mounts)


def _writes_below(process: Path, mount_points: Sequence[str]) -> bool:
    for link in (process / "fd").iterdir():
        with suppress(OSError):  # it was closed
            target = str(link.readlink())
            if target.endswith(f"{mount_points[0]}/{TEST_FILE}"):
                continue
            if any(f"{path}/" in target for path in mount_points) and link.lstat().st_mode & 0o200:
                return True
    return False
