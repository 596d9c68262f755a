"""Network namespaces: run code inside them, and create and delete named ones.

setns(2) moves only the calling thread, so a thread that enters a namespace must return to its own or exit.
The main thread runs the event loop and never enters one.

- `run_in_netns`, `run_in_netns_fd` and `run_in_new_netns` run one function in a namespace: one given by path,
  one given by file descriptor, or a temporary one.
- `NetnsManager` manages named namespaces, which are bind mounts in a directory, as with `ip netns`.
  `NetnsWorker` is the thread on which its methods run.
"""

import asyncio
import ctypes
import errno
import os
import threading
from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from swarmpy.ports import NetworkError

PRIVILEGES_HINT = (
    "the daemon needs CAP_NET_ADMIN and CAP_SYS_ADMIN: check that its unit, its container or a security "
    "module does not withhold them"
)
_HINTS: dict[int | None, str] = {
    errno.EPERM: PRIVILEGES_HINT,
    errno.EACCES: PRIVILEGES_HINT,
    errno.ENOSPC: "raise the namespace limit (sysctl user.max_net_namespaces)",
}
NETNS_DIR = "/run/netns"
PROCESS_NETNS = "/proc/self/ns/net"
"""The process's own namespace: that of its main thread."""
_THREAD_NETNS = "/proc/thread-self/ns/net"
_CLONE_NEWNET = 0x40000000
_MS_BIND, _MS_REC, _MS_SHARED = 0x1000, 0x4000, 1 << 20
_MNT_DETACH = 2

_libc = ctypes.CDLL(None, use_errno=True)


def _libc_call(name: str, *args: int | bytes | None) -> None:
    if getattr(_libc, name)(*args) != 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))


def _mount(source: str, target: str, kind: str, flags: int) -> None:
    _libc_call("mount", source.encode(), target.encode(), kind.encode(), ctypes.c_ulong(flags), None)  # type: ignore[arg-type]  # ctypes also accepts its own integer types


# ---------------------------------------------------------------- running a function in a namespace


def run_in_netns[T](path: str, func: Callable[..., T], *args: Any) -> T:
    """Call `func` in the namespace at `path`. Raises NetworkError if the namespace cannot be entered.

    A worker thread enters the namespace and returns afterwards. The main thread delegates to a temporary
    thread, because it runs the event loop and /proc/self refers to its namespace.
    """
    if threading.current_thread() is threading.main_thread():
        return _run_in_thread(lambda: _enter(path), func, args)
    host_ns = os.open(_THREAD_NETNS, os.O_RDONLY | os.O_CLOEXEC)
    try:
        _enter(path)
        try:
            return func(*args)
        finally:
            if _libc.setns(host_ns, _CLONE_NEWNET):
                os.abort()  # should not happen; the thread would stay in the wrong namespace
    finally:
        os.close(host_ns)


def run_in_netns_fd[T](host_ns: int, job: Callable[[], T]) -> T:
    """Run `job` on a short-lived thread in the namespace with the file descriptor `host_ns`."""
    return _run_in_thread(lambda: _libc_call("setns", host_ns, _CLONE_NEWNET), job, ())


def run_in_new_netns[T](func: Callable[..., T], *args: Any) -> T:
    """Call `func` in a new, empty namespace that is destroyed afterwards."""
    return _run_in_thread(_unshare, func, args)


def _run_in_thread[T](enter: Callable[[], None], func: Callable[..., T], args: tuple[Any, ...]) -> T:
    results: list[T] = []
    failures: list[BaseException] = []

    def body() -> None:
        try:
            enter()
            results.append(func(*args))
        except BaseException as error:
            failures.append(error)

    thread = threading.Thread(target=body, name="namespace", daemon=True)
    thread.start()
    thread.join()
    if failures:
        raise failures[0]
    return results[0]


def _enter(path: str) -> None:
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except OSError as error:
        raise NetworkError(f"cannot open network namespace {path}: {error.strerror}") from None
    try:
        _libc_call("setns", fd, _CLONE_NEWNET)
    except OSError as error:
        reason = _describe(error)
        if error.errno == errno.EINVAL:
            reason += "; it is no longer a mounted network namespace"
        raise NetworkError(f"cannot enter network namespace {path}: {reason}") from None
    finally:
        os.close(fd)


def _unshare() -> None:
    try:
        _libc_call("unshare", _CLONE_NEWNET)
    except OSError as error:
        raise NetworkError(f"cannot create a network namespace: {_describe(error)}") from None


def _describe(error: OSError) -> str:
    hint = _HINTS.get(error.errno)
    return f"{error.strerror}; {hint}" if hint else str(error.strerror)


# ---------------------------------------------------------------- named namespaces


def mounts_are_slave(directory: str = NETNS_DIR) -> bool:
    """Return whether `directory` is on a slave mount, where named namespaces would end with this process."""
    with suppress(OSError):  # a containerized host may itself have slave mounts, and may deny this check
        if os.path.samefile("/proc/self/ns/mnt", "/proc/1/ns/mnt"):
            return False
    best = ""
    fields = ""
    with open("/proc/self/mountinfo") as mounts:
        for line in mounts:
            mount_fields = line.partition(" - ")[0].split()
            mount_point = mount_fields[4].rstrip("/") + "/"
            if (directory + "/").startswith(mount_point) and len(mount_point) >= len(best):
                best, fields = mount_point, " ".join(mount_fields[6:])
    return "master:" in fields


class NetnsManager:
    """Named namespaces in one directory. `host_ns` is the namespace that the thread returns to.

    Use only on a NetnsWorker's thread.
    """

    def __init__(self, folder: str, host_ns: str, on_step: Callable[[str], None]) -> None:
        self.directory = Path(folder)
        self.host_fd = os.open(host_ns, os.O_RDONLY | os.O_CLOEXEC)
        self._on_step = on_step

    def close(self) -> None:
        """Close the host namespace's descriptor."""
        os.close(self.host_fd)

    def path(self, name: str) -> str:
        """Return the namespace's mount point."""
        return str(self.directory / name)

    def names(self, prefix: str) -> list[str]:
        """Return all names that start with `prefix`, including files with no namespace mounted."""
        with suppress(FileNotFoundError):
            return sorted(name for name in os.listdir(self.directory) if name.startswith(prefix))
        return []

    def exists(self, name: str) -> bool:
        """Return whether a namespace is mounted under `name`."""
        with suppress(FileNotFoundError):
            return os.stat(self.path(name)).st_dev == os.stat(PROCESS_NETNS).st_dev
        return False

    @contextmanager
    def opened(self, name: str) -> Generator[int]:
        """Open the namespace and yield its file descriptor."""
        descriptor = os.open(self.path(name), os.O_RDONLY | os.O_CLOEXEC)
        try:
            yield descriptor
        finally:
            os.close(descriptor)

    @contextmanager
    def entered(self, descriptor: int) -> Generator[None]:
        """Move the calling thread into the namespace, and back to the host namespace afterwards."""
        _libc_call("setns", descriptor, _CLONE_NEWNET)
        try:
            yield
        finally:
            self.return_to_host()

    @contextmanager
    def temporary(self) -> Generator[None]:
        """Move the calling thread into a new, anonymous namespace that is destroyed on exit."""
        _libc_call("unshare", _CLONE_NEWNET)
        try:
            yield
        finally:
            self.return_to_host()

    def return_to_host(self) -> None:
        """Enter the host namespace, unless the thread is already in it."""
        current = os.stat(_THREAD_NETNS)
        host_ns = os.fstat(self.host_fd)
        if (current.st_ino, current.st_dev) != (host_ns.st_ino, host_ns.st_dev):
            _libc_call("setns", self.host_fd, _CLONE_NEWNET)

    def create(self, name: str, initialize: Callable[[], None]) -> None:
        """Create a namespace and run `initialize` in it before mounting it under `name`.

        A named namespace is therefore always initialized.
        """
        self._make_shared()
        path = self.path(name)
        with self.temporary():
            initialize()
            self._on_step("name")
            os.close(os.open(path, os.O_RDONLY | os.O_CREAT | os.O_CLOEXEC, 0o444))
            try:
                self._on_step("mount")
                _mount(_THREAD_NETNS, path, "none", _MS_BIND)
            except BaseException:
                os.unlink(path)
                raise

    def _make_shared(self) -> None:
        """Make the directory a shared mount, as `ip netns` does, so that mounts and unmounts propagate."""
        directory = str(self.directory)
        self.directory.mkdir(mode=0o755, parents=True, exist_ok=True)
        try:
            _mount("", directory, "none", _MS_SHARED | _MS_REC)
        except OSError:
            _mount(directory, directory, "none", _MS_BIND | _MS_REC)
            _mount("", directory, "none", _MS_SHARED | _MS_REC)

    def delete(self, name: str) -> None:
        """Unmount and remove `name`, if it exists. The namespace is destroyed when its last user exits."""
        path = self.path(name)
        while self.exists(name):
            _libc_call("umount2", path.encode(), _MNT_DETACH)
        self._on_step("unlink")
        with suppress(FileNotFoundError):
            os.unlink(path)


class NetnsWorker:
    """A single thread that runs namespace jobs in order.

    If the thread cannot return to the host namespace, it is replaced before the next job.
    """

    def __init__(self, namespaces: NetnsManager) -> None:
        self._namespaces = namespaces
        self._pool = _pool()

    async def run[T](self, job: Callable[[], T]) -> T:
        """Run `job` and return its result. Cancelling the caller does not interrupt a running job."""
        return await asyncio.get_running_loop().run_in_executor(self._pool, self._run_from_host, job)

    def _run_from_host[T](self, job: Callable[[], T]) -> T:
        try:
            self._namespaces.return_to_host()
            return job()
        finally:
            try:
                self._namespaces.return_to_host()
            except OSError:
                self._pool.shutdown(wait=False)
                self._pool = _pool()
                raise

    def close(self) -> None:
        """Wait for pending jobs and stop the thread."""
        self._pool.shutdown()


def _pool() -> ThreadPoolExecutor:
    return ThreadPoolExecutor(max_workers=1, thread_name_prefix="netns")
