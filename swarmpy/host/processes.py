"""Finds processes that still run a program or library that an update has replaced.

The daemon uses this to renew its helpers, and `swarmpy doctor` to report the rest. Only root can examine
another user's process.
"""

import os
import socket
import struct
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

_DELETED = " (deleted)"
_CREDENTIALS = struct.Struct("3i")


class Outdated(NamedTuple):
    """A process with the replaced files that it runs."""

    name: str
    files: frozenset[str]


def parse_replaced(maps: str) -> frozenset[str]:
    """Return the deleted programs and libraries in the text of /proc/PID/maps.

    Code that is generated at run time also shows as deleted, but is mapped shared or has no real file.
    """
    found = set()
    for line in [line for line in maps.split("\n") if line.endswith(_DELETED)]:
        match line.split(maxsplit=5):
            case [_, "r-xp", _, _, _, path]:
                found.add(path.removesuffix(_DELETED))
    return frozenset(path for path in found if not path.startswith(("/memfd:", "/dev/zero")))


def replaced_files(pid: int) -> frozenset[str]:
    """Return the replaced files that a process runs. Empty if it is gone or cannot be examined."""
    return parse_replaced(_read(pid, "maps"))


def peer_pid(connection: socket.socket) -> int:
    """Return the PID at the other end of a Unix socket, or 0 if it is outside this PID namespace."""
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return int(_CREDENTIALS.unpack(credentials)[0])


def outdated(api_socket: str, unit: str) -> list[Outdated]:
    """Examine the daemon that listens on `api_socket`, and its helpers if it runs in this systemd unit."""
    daemon = 0
    with suppress(OSError), socket.socket(socket.AF_UNIX) as connection:
        connection.setblocking(False)
        connection.connect(api_socket)
        daemon = peer_pid(connection)
    names = {pid: _name(pid) for pid in _detached(daemon, unit)} | {daemon: "the daemon"}
    found = (Outdated(name, replaced_files(pid)) for pid, name in names.items())
    return sorted(item for item in found if item.files)


def _detached(daemon: int, unit: str) -> list[int]:
    """Return the unit's processes without their children, which end by themselves, like an old worker."""
    cgroup = _read(daemon, "cgroup")
    if f"/{unit}\n" not in cgroup:
        return []
    pids = [int(name) for name in os.listdir("/proc") if name.isdecimal()]
    statuses = {pid: _read(pid, "status") for pid in pids if _read(pid, "cgroup") == cgroup}
    return [
        pid
        for pid, status in statuses.items()
        if not any(f"\nPPid:\t{parent}\n" in status for parent in statuses)
    ]


def _name(pid: int) -> str:
    if "\0swarmpy.standin\0" in _read(pid, "cmdline"):
        return "the standby DNS server"
    return _read(pid, "comm").strip()


def _read(pid: int, name: str) -> str:
    try:
        return Path(f"/proc/{pid}/{name}").read_text(encoding="utf-8", errors="replace")
    except OSError:
        return ""
