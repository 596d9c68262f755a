"""Init process of a lab node: creates its namespaces and mounts, then reaps orphans.

Run as `python -m swarmpy.lab.pid1 DIR`. DIR/boot.json gives the hostname, cgroup and bind mounts ([source,
target] pairs). The command returns once the node is ready and its PID is in DIR/pid. Killing that process
kills everything in the node. Networking and programs are set up from outside.
"""

import ctypes
import json
import os
import signal
import socket
import sys
from pathlib import Path
from typing import NoReturn

from swarmpy.lab import cgroups
from swarmpy.lab.errors import LabError
from swarmpy.lab.processes import identify, write_pid_file

_LIBC = ctypes.CDLL(None, use_errno=True)
_CLONE_FLAGS = {
    "mount": 0x00020000,
    "cgroup": 0x02000000,
    "uts": 0x04000000,
    "ipc": 0x08000000,
    "pid": 0x20000000,
    "net": 0x40000000,
}
_MS_BIND, _MS_REC, _MS_SLAVE = 0x1000, 0x4000, 0x80000


def main(directory: Path) -> int:
    """Create the namespaces and fork the node's init process. Returns 0 once the node is ready."""
    boot = json.loads((directory / "boot.json").read_text())
    cgroups.create(boot["cgroup"])
    cgroups.enter(boot["cgroup"])
    for name, flag in _CLONE_FLAGS.items():
        if _LIBC.unshare(flag) != 0:
            reason = os.strerror(ctypes.get_errno())
            raise LabError(f"cannot create a {name} namespace ({reason}); the lab requires one")
    cgroups.enter_leaf(boot["cgroup"])
    go_read, go_write = os.pipe()
    ready_read, ready_write = os.pipe()
    child = os.fork()
    if child == 0:
        os.close(go_write)
        os.close(ready_read)
        if os.read(go_read, 1) != b"g":  # the parent died before writing the PID file
            os._exit(1)
        _run_init(boot, ready_write)
    os.close(go_read)
    os.close(ready_write)
    write_pid_file(directory / "pid", identify(child))
    os.write(go_write, b"g")
    status = b"".join(iter(lambda: os.read(ready_read, 4096), b""))
    if status != b"ready":
        raise LabError(status.decode() or "the node's init process died during setup")
    return 0


def _run_init(boot: dict[str, object], ready: int) -> NoReturn:
    """Set up the node, report readiness or the error on the `ready` pipe, then reap orphans. Exits on
    error.
    """
    os.setsid()
    try:
        _set_up_mounts(boot)
        socket.sethostname(str(boot["hostname"]))
    except (LabError, OSError) as error:
        os.write(ready, str(error).encode())
        os._exit(1)
    os.chdir("/")
    _detach_stdio()
    os.write(ready, b"ready")
    os.close(ready)
    _reap()


def _detach_stdio() -> None:
    """Redirect stdio to /dev/null, so that the caller sees EOF when the parent exits, not when the node
    does.
    """
    devnull = os.open(os.devnull, os.O_RDWR)
    for fd in (0, 1, 2):
        os.dup2(devnull, fd)


def _reap() -> NoReturn:
    """Reap orphans forever. Default signal actions do not apply to a PID namespace's init process."""
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCHLD})
    while True:
        try:
            os.waitpid(-1, 0)
        except ChildProcessError:
            signal.sigwait({signal.SIGCHLD})


def _set_up_mounts(boot: dict[str, object]) -> None:
    """Mount the node's private /proc, /run, /sys, /etc and data directories over the host's file system."""
    hierarchies = cgroups.list_hierarchies()
    # Slave propagation: the node's mounts do not reach the host, but host unmounts reach the node. Otherwise
    # a disk unmounted on the host would stay busy until the lab is removed.
    _mount("none", "/", "", _MS_REC | _MS_SLAVE)
    _mount("proc", "/proc", "proc")
    binds = boot["binds"]
    assert isinstance(binds, list)
    for source, target in binds:
        if not target.startswith("/run/"):
            _mount(source, target, "", _MS_BIND)
    # The new /run does not hide any bind source, because `layout.plan` rejects labs under /run.
    _mount("tmpfs", "/run", "tmpfs", data="mode=755")
    Path("/run/lock").mkdir(mode=0o1777)
    for source, target in binds:
        if target.startswith("/run/"):
            Path(target).mkdir(parents=True, exist_ok=True)
            _mount(source, target, "", _MS_BIND)
    _mount("sysfs", "/sys", "sysfs")  # /sys/class/net follows the network namespace it was mounted in
    if hierarchies[0].mount != cgroups.CGROUP_ROOT:
        _mount("tmpfs", str(cgroups.CGROUP_ROOT), "tmpfs", data="mode=755")
    for hierarchy in hierarchies:
        hierarchy.mount.mkdir(exist_ok=True)
        kind = "cgroup2" if hierarchy.version == 2 else "cgroup"
        _mount("cgroup", str(hierarchy.mount), kind, data=hierarchy.options)
        for controller in hierarchy.options.split(","):  # cpu,cpuacct is also known as cpu and as cpuacct
            alias = hierarchy.mount.parent / controller
            if "," in hierarchy.mount.name and "=" not in controller and not alias.exists():
                alias.symlink_to(hierarchy.mount.name)


def _mount(source: str, target: str, kind: str, flags: int = 0, data: str = "") -> None:
    args = [value.encode() or None for value in (source, target, kind)]
    if _LIBC.mount(*args, ctypes.c_ulong(flags), data.encode() or None) != 0:
        reason = os.strerror(ctypes.get_errno())
        raise LabError(f"cannot mount {kind or source} on {target}: {reason}")


if __name__ == "__main__":
    try:
        sys.exit(main(Path(sys.argv[1])))
    except (LabError, OSError) as failure:
        sys.exit(str(failure))
