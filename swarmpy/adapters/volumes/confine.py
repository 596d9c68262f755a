"""Runs a system program with access to one directory: `confine.py ACCESS DIRECTORY BASIS PROGRAM [ARG...]`.

With the access `ro` or `rw`, the program gets a mount namespace and a root directory that hold only
DIRECTORY, as its working directory, /dev/null, and read-only the system's programs and libraries and the
directory BASIS, unless that is "". No path or link leads anywhere else.

With the access `nofollow`, the program keeps the host's files, as one that uses the network must. DIRECTORY
is read-only for it, and the kernel follows no symbolic link there, so no path into it leads out again.

This is a script that imports only the standard library, so that it starts quickly.
"""

import ctypes
import os
import sys

SYSTEM_DIRECTORIES = ("/usr", "/bin", "/lib", "/lib64")
WORKING_DIRECTORY, BASIS_DIRECTORY = "/volume", "/basis"

_CLONE_NEWNS = 0x20000
RDONLY, _NOSUID, _NODEV, _NOEXEC, _NOSYMFOLLOW = 1, 2, 4, 8, 256
_ST_NOSYMFOLLOW = 0x2000
REMOUNT, BIND, _RECURSIVE, _SLAVE = 1 << 5, 1 << 12, 1 << 14, 1 << 19
_libc = ctypes.CDLL(None, use_errno=True)


def _check(result: int, action: str) -> None:
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), action)


def mount(source: str, target: str, flags: int, kind: bytes | None = None) -> None:
    """Call mount(2). Raises OSError."""
    result = _libc.mount(os.fsencode(source), os.fsencode(target), kind, ctypes.c_ulong(flags), None)
    _check(result, f"mount {target}")


def _bind(source: str, target: str, flags: int) -> None:
    os.mkdir(target)
    mount(source, target, BIND)
    mount("", target, BIND | REMOUNT | _NOSUID | _NODEV | flags)


def unshare_mounts() -> None:
    """Give this process a mount namespace of its own. Raises OSError."""
    _check(_libc.unshare(_CLONE_NEWNS), "unshare")
    mount("", "/", _RECURSIVE | _SLAVE)  # the host's unmounts still propagate here, and nothing goes back


def _mount_points() -> set[str]:
    with open("/proc/self/mountinfo", "rb") as table:
        escaped = [line.split(b" ")[4] for line in table]
    return {os.fsdecode(path.decode("unicode_escape").encode("latin-1")) for path in escaped}  # all octal


def forbid_links(directory: str) -> None:
    """Keep this process from following links in `directory` and in the mounts below it. Raises OSError."""
    unshare_mounts()
    mount(directory, directory, BIND | _RECURSIVE)
    for path in _mount_points():
        if f"{path}/".startswith(f"{directory}/"):
            mount("", path, BIND | REMOUNT | RDONLY | _NOSUID | _NODEV | _NOEXEC | _NOSYMFOLLOW)
    if not os.statvfs(directory).f_flag & _ST_NOSYMFOLLOW:  # older kernels ignore the flag
        raise OSError("this needs Linux 5.10 or later")


def confine(directory: str, basis: str, *, writable: bool) -> None:
    """Confine this process to `directory`. Raises OSError."""
    unshare_mounts()
    os.chdir(directory)  # "." still refers to it once the new root covers its path
    root = directory
    mount("tmpfs", root, _NOSUID | _NODEV, b"tmpfs")
    _bind(".", root + WORKING_DIRECTORY, _NOEXEC | (0 if writable else RDONLY))
    if basis:
        _bind(basis, root + BASIS_DIRECTORY, _NOEXEC | RDONLY)
    os.mkdir(root + "/dev")
    os.mknod(root + os.devnull)
    mount(os.devnull, root + os.devnull, BIND)
    for path in SYSTEM_DIRECTORIES:
        if os.path.isdir(path):
            _bind(path, root + path, RDONLY)
    mount("", root, BIND | REMOUNT | _NOSUID | _NODEV | RDONLY)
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
