"""Confines this process: to namespaces of its own, a root directory in memory, and a user without rights.

Nothing of the host is writable in it, and all that it holds disappears with the process. All functions raise
OSError.
"""

import ctypes
import os
import resource
import signal
from collections.abc import Iterable, Mapping
from pathlib import Path

from swarmpy.adapters.linux import priority
from swarmpy.features.git.adapter.imports import finish_imports

USER_ID = 65533
"""The sandbox's user and group ID. It is not `nobody`, whose host processes could read the files."""
CPU_SECONDS = 300
MAX_DATA_BYTES = 1 << 30
MAX_FILES = 200_000
SYSTEM_DIRECTORIES = (
    *("/usr", "/bin", "/lib", "/lib64", "/etc/alternatives", "/etc/crypto-policies"),
    *("/etc/ssl/certs", "/etc/pki/tls/certs", "/etc/pki/ca-trust"),
)
_COPIED = ("/etc/hosts", "/etc/resolv.conf", "/etc/ld.so.cache")
_ROOT = "/sys"
"""Where the new root is assembled. It exists on every host, and nothing below it is needed."""
_NEW_MOUNTS, _NEW_IPC, _NEW_PIDS, _NEW_NETWORK = 0x20000, 0x8000000, 0x20000000, 0x40000000
_RDONLY, _NOSUID, _NODEV, _NOEXEC, _REMOUNT, _BIND, _RECURSIVE, _SLAVE = (
    1,
    2,
    4,
    8,
    32,
    1 << 12,
    1 << 14,
    1 << 19,
)
_SET_DEATH_SIGNAL, _SET_NO_NEW_PRIVILEGES = 1, 38
_libc = ctypes.CDLL(None, use_errno=True)


def _check(result: int, action: str) -> None:
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), action)


def _set(option: int, value: int) -> None:
    _check(_libc.prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0))), "prctl")


def _mount(source: str, target: str, flags: int, kind: bytes | None = None, options: str = "") -> None:
    arguments = (
        os.fsencode(source),
        os.fsencode(target),
        kind,
        ctypes.c_ulong(flags),
        options.encode() or None,
    )
    _check(_libc.mount(*arguments), f"mount {target}")


def _bind(source: str, target: str) -> None:
    os.makedirs(target)
    _mount(source, target, _BIND)
    _mount("", target, _BIND | _REMOUNT | _NOSUID | _NODEV | _RDONLY)


def capacity() -> int:
    """Return the size of the root directory in bytes: 1 GiB, or an eighth of a small host's memory."""
    return min(1 << 30, os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // 8)


def enter(shared: Mapping[str, str]) -> None:
    """Continue as process 1 of new namespaces, with the system's programs and the read-only directories
    `shared`, by their new path. All its descendants end with it, and it ends with the daemon. No module can
    be imported afterwards.
    """
    _set(_SET_DEATH_SIGNAL, signal.SIGKILL)
    finish_imports()
    os.umask(0o022)
    os.nice(max(0, 10 - os.nice(0)))
    priority.set_oom_score(os.getpid(), priority.KILLED_FIRST)
    for limit, value in ((resource.RLIMIT_CPU, CPU_SECONDS), (resource.RLIMIT_DATA, MAX_DATA_BYTES)):
        resource.setrlimit(limit, (value, value))
    _check(_libc.unshare(_NEW_MOUNTS | _NEW_IPC | _NEW_PIDS), "unshare")
    if child := os.fork():
        os._exit(int(os.waitpid(child, 0)[1] != 0))
    _set(_SET_DEATH_SIGNAL, signal.SIGKILL)
    _set(_SET_NO_NEW_PRIVILEGES, 1)
    _mount("", "/", _RECURSIVE | _SLAVE)
    _mount("tmpfs", _ROOT, _NOSUID | _NOEXEC, b"tmpfs", f"size={capacity()},nr_inodes={MAX_FILES},mode=755")
    system = {path: path for path in SYSTEM_DIRECTORIES if os.path.isdir(path)}
    for target, source in (system | dict(shared)).items():
        _bind(source, _ROOT + target)
    _add_files(filter(os.path.isfile, _COPIED))
    os.chroot(_ROOT)
    os.chdir("/")


def _add_files(copied: Iterable[str]) -> None:
    for directory in ("/dev", "/etc"):
        os.makedirs(_ROOT + directory, exist_ok=True)
    for device in ("/dev/null", "/dev/urandom"):
        os.mknod(_ROOT + device)
        _mount(device, _ROOT + device, _BIND)
    for path in copied:
        Path(_ROOT + path).write_bytes(Path(path).read_bytes())
    Path(_ROOT, "etc/passwd").write_text(f"git:x:{USER_ID}:{USER_ID}::/:/bin/sh\n", encoding="ascii")
    Path(_ROOT, "etc/nsswitch.conf").write_text("passwd: files\nhosts: files dns\n", encoding="ascii")


def disconnect() -> None:
    """Leave the host's network for one without interfaces."""
    _check(_libc.unshare(_NEW_NETWORK), "unshare")


def narrow(directory: str) -> None:
    """Make `directory` the root, and give up root's rights."""
    os.environ.clear()
    os.chroot(directory)
    os.chdir("/")
    os.setgroups([])
    os.setgid(USER_ID)
    os.setuid(USER_ID)
    _set(_SET_DEATH_SIGNAL, signal.SIGKILL)  # a change of user clears it
