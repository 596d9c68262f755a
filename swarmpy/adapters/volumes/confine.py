"""Runs a system program with access to one directory: `confine.py ACCESS DIRECTORY BASIS PROGRAM [ARG...]`.

With the access `ro` or `rw`, the program gets a mount namespace and a root directory that hold only
DIRECTORY, as its working directory, /dev/null, and read-only the system's programs and libraries and the
directory BASIS, unless that is "". No path or link leads anywhere else.

With the access `nofollow`, the program keeps the host's files, as one that uses the network must. DIRECTORY
is read-only for it, and the kernel follows no symbolic link there, so no path into it leads out again.

This is a script that imports only the standard library, so that it starts quickly.
"""

from __future__ import annotations

import ctypes
import os
import re
import sys

SYSTEM_DIRECTORIES = ("/usr", "/bin", "/lib", "/lib64")
WORKING_DIRECTORY, BASIS_DIRECTORY = "/volume", "/basis"

_CLONE_NEWNS = 0x20000
_RDONLY, _NOSUID, _NODEV, _NOEXEC, _NOSYMFOLLOW = 1, 2, 4, 8, 256
_ST_NOSYMFOLLOW = 0x2000
_REMOUNT, _BIND, _RECURSIVE, _SLAVE = 1 << 5, 1 << 12, 1 << 14, 1 << 19
_libc = ctypes.CDLL(None, use_errno=True)


def _check(result: int, action: str) -> None:
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), action)


def _mount(source: str, target: str, flags: int, kind: bytes | None = None) -> None:
    result = _libc.mount(os.fsencode(source), os.fsencode(target), kind, ctypes.c_ulong(flags), None)
    _check(result, f"mount {target}")


def _bind(source: str, target: str, flags: int) -> None:
    os.mkdir(target)
    _mount(source, target, _BIND)
    _mount("", target, _BIND | _REMOUNT | _NOSUID | _NODEV | flags)


def _unshare_mounts() -> None:
    _check(_libc.unshare(_CLONE_NEWNS), "unshare")
    _mount("", "/", _RECURSIVE | _SLAVE)  # the host's unmounts still propagate here, and nothing goes back


def _mount_points() -> set[str]:
    with open("/proc/self/mountinfo", "rb") as table:
        escaped = [line.split(b" ")[4] for line in table]
    return {os.fsdecode(re.sub(rb"\\([0-7]{3})", lambda m: bytes([int(m[1], 8)]), path)) for path in escaped}


def forbid_links(directory: str) -> None:
    """Keep this process from following links in `directory` and in the mounts below it. Raises OSError."""
    _unshare_mounts()
    _mount(directory, directory, _BIND | _RECURSIVE)
    for path in _mount_points():
        if f"{path}/".startswith(f"{directory}/"):
            _mount("", path, _BIND | _REMOUNT | _RDONLY | _NOSUID | _NODEV | _NOEXEC | _NOSYMFOLLOW)
    if not os.statvfs(directory).f_flag & _ST_NOSYMFOLLOW:  # older kernels ignore the flag
        raise OSError("this needs Linux 5.10 or later")


def confine(directory: str, basis: str, *, writable: bool) -> None:
    """Confine this process to `directory`. Raises OSError."""
    _unshare_mounts()
    os.chdir(directory)  # "." still refers to it once the new root covers its path
    root = directory
    _mount("tmpfs", root, _NOSUID | _NODEV, b"tmpfs")
    _bind(".", root + WORKING_DIRECTORY, _NOEXEC | (0 if writable else _RDONLY))
    if basis:
        _bind(basis, root + BASIS_DIRECTORY, _NOEXEC | _RDONLY)
    os.mkdir(root + "/dev")
    os.mknod(root + os.devnull)
    _mount(os.devnull, root + os.devnull, _BIND)
    for path in SYSTEM_DIRECTORIES:
        if os.path.isdir(path):
            _bind(path, root + path, _RDONLY)
    _mount("", root, _BIND | _REMOUNT | _NOSUID | _NODEV | _RDONLY)
    os.chroot(root)
    os.chdir(WORKING_DIRECTORY)


def main(access: str, directory: str, basis: str, *command: str) -> None:
    """Replace this process with the confined command."""
    try:
        if access == "nofollow":
            forbid_links(os.path.realpath(directory))
        else:
            confine(os.path.realpath(directory), basis, writable=access == "rw")
        os.execv(command[0], [os.path.basename(command[0]), *command[1:]])  # noqa: S606  a fixed program
    except OSError as error:
        sys.exit(f"cannot run {command[0]} confined to {directory}: {error}")


if __name__ == "__main__":
    main(*sys.argv[1:])
