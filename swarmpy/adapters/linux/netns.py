"""Network namespaces: run code inside them, and create and delete named ones.

setns(2) moves only the calling thread, so a thread that enters a namespace must return to its own or exit.
The main thread runs the event loop and never enters one.

- `inside`, `aside` and `apart` run one function in a namespace: one given by path, one given by file
  descriptor, or a temporary one.
- `Spaces` manages named namespaces, which are bind mounts in a directory, as with `ip netns`. `Worker` is the
  thread on which its methods run.
"""

from __future__ import annotations

import asyncio
import ctypes
import os
import threading
from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, TypeVar

from swarmpy.ports import FabricError

T = TypeVar("T")

FOLDER = "/run/netns"
OWN = "/proc/self/ns/net"
"""The process's own namespace: that of its main thread."""
_HERE = "/proc/thread-self/ns/net"
_NEWNET = 0x40000000
_BIND, _REC, _SHARED = 0x1000, 0x4000, 1 << 20
_DETACH = 2

_libc = ctypes.CDLL(None, use_errno=True)


def _call(name: str, *args: int | bytes | None) -> None:
    if getattr(_libc, name)(*args) != 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))


def _mount(source: str, target: str, kind: str, flags: int) -> None:
    _call("mount", source.encode(), target.encode(), kind.encode(), ctypes.c_ulong(flags), None)  # type: ignore[arg-type]  # ctypes takes its own integers too


# ---------------------------------------------------------------- running a function in a namespace


def inside(path: str, work: Callable[..., T], *arguments: Any) -> T:
    """What `work` returns (or raises) in that namespace. Raises FabricError where there is no such namespace.

    The thread goes there and comes back; the first one, of whose namespace /proc/self speaks and which runs
    the loop, has another one go. No other work finds itself in a foreign namespace.
    """
    if threading.current_thread() is threading.main_thread():
        return _run(lambda: _enter(path), work, arguments)
    home = os.open(_HERE, os.O_RDONLY | os.O_CLOEXEC)
    try:
        _enter(path)
        try:
            return work(*arguments)
        finally:
            if _libc.setns(home, _NEWNET):
                os.abort()  # cannot be; but all that this thread did from now on would be done elsewhere
    finally:
        os.close(home)


def aside(home: int, job: Callable[[], T]) -> T:
    """Run `job` on a short-lived thread in the namespace with the file descriptor `home`."""
    return _run(lambda: _call("setns", home, _NEWNET), job, ())


def apart(work: Callable[..., T], *arguments: Any) -> T:
    """What `work` returns in a new, empty namespace, which ends with it."""
    return _run(_leave, work, arguments)


def _run(move: Callable[[], None], work: Callable[..., T], arguments: tuple[Any, ...]) -> T:
    results: list[T] = []
    failures: list[BaseException] = []

    def body() -> None:
        try:
            move()
            results.append(work(*arguments))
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
        handle = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except OSError as error:
        raise FabricError(f"the network namespace {path} cannot be opened: {error.strerror}") from None
    try:
        _call("setns", handle, _NEWNET)
    except OSError as error:
        raise FabricError(
            f"the network namespace {path} cannot be entered: {error.strerror}; this needs root"
        ) from None
    finally:
        os.close(handle)


def _leave() -> None:
    try:
        _call("unshare", _NEWNET)
    except OSError as error:
        raise FabricError(f"a network namespace cannot be made: {error.strerror}; this needs root") from None


# ---------------------------------------------------------------- named namespaces


def ends_with_us(folder: str = FOLDER) -> bool:
    """Whether names that this process gives to namespaces end with it: its mounts follow those of the
    machine, but are not those."""
    with suppress(OSError):  # a machine in a container may have such mounts itself, and may not say
        if os.path.samefile("/proc/self/ns/mnt", "/proc/1/ns/mnt"):
            return False
    best, fields = "", ""
    with open("/proc/self/mountinfo") as mounts:
        for line in mounts:
            left = line.partition(" - ")[0].split()
            point = left[4].rstrip("/") + "/"
            if (folder + "/").startswith(point) and len(point) >= len(best):
                best, fields = point, " ".join(left[6:])
    return "master:" in fields


class Spaces:
    """The namespaces in one folder, seen from a home. For use in a Worker's thread only."""

    def __init__(self, folder: str, home: str, step: Callable[[str], None]) -> None:
        self.folder = Path(folder)
        self.home = os.open(home, os.O_RDONLY | os.O_CLOEXEC)
        self._step = step

    def close(self) -> None:
        """Let the home go."""
        os.close(self.home)

    def path(self, name: str) -> str:
        """Where the namespace is mounted."""
        return str(self.folder / name)

    def names(self, prefix: str) -> list[str]:
        """All names with the prefix, also of files on which nothing is mounted."""
        with suppress(FileNotFoundError):
            return sorted(name for name in os.listdir(self.folder) if name.startswith(prefix))
        return []

    def exists(self, name: str) -> bool:
        """Whether a namespace has this name."""
        with suppress(FileNotFoundError):
            return os.stat(self.path(name)).st_dev == os.stat(OWN).st_dev
        return False

    @contextmanager
    def opened(self, name: str) -> Generator[int, None, None]:
        """A descriptor of the namespace."""
        descriptor = os.open(self.path(name), os.O_RDONLY | os.O_CLOEXEC)
        try:
            yield descriptor
        finally:
            os.close(descriptor)

    @contextmanager
    def inside(self, descriptor: int) -> Generator[None, None, None]:
        """The calling thread is inside, and afterwards at home again."""
        _call("setns", descriptor, _NEWNET)
        try:
            yield
        finally:
            self.go_home()

    @contextmanager
    def fresh(self) -> Generator[None, None, None]:
        """The calling thread is inside a new namespace that has no name and ends when it leaves."""
        _call("unshare", _NEWNET)
        try:
            yield
        finally:
            self.go_home()

    def go_home(self) -> None:
        """Enter the home; free where the thread is there already."""
        here, home = os.stat(_HERE), os.fstat(self.home)
        if (here.st_ino, here.st_dev) != (home.st_ino, home.st_dev):
            _call("setns", self.home, _NEWNET)

    def create(self, name: str, furnish: Callable[[], None]) -> None:
        """Make a namespace. It gets its name once `furnish` (run inside) is through, so that what has a name
        always has its identity too."""
        self._share()
        path = self.path(name)
        with self.fresh():
            furnish()
            self._step("name")
            os.close(os.open(path, os.O_RDONLY | os.O_CREAT | os.O_CLOEXEC, 0o444))
            try:
                self._step("mount")
                _mount(_HERE, path, "none", _BIND)
            except BaseException:
                os.unlink(path)
                raise

    def _share(self) -> None:
        """Mounts in the folder are to be seen, and to end, in all mount namespaces: as `ip netns` does it."""
        folder = str(self.folder)
        self.folder.mkdir(mode=0o755, parents=True, exist_ok=True)
        try:
            _mount("", folder, "none", _SHARED | _REC)
        except OSError:
            _mount(folder, folder, "none", _BIND | _REC)
            _mount("", folder, "none", _SHARED | _REC)

    def delete(self, name: str) -> None:
        """Take the name away; the namespace ends with its last user. Missing is fine."""
        path = self.path(name)
        while self.exists(name):
            _call("umount2", path.encode(), _DETACH)
        self._step("unlink")
        with suppress(FileNotFoundError):
            os.unlink(path)


class Worker:
    """One thread for everything that enters namespaces, one job after the other. A thread that could not come
    home is replaced before anything else is done."""

    def __init__(self, spaces: Spaces) -> None:
        self._spaces = spaces
        self._pool = _pool()

    async def run(self, job: Callable[[], T]) -> T:
        """The job's result. A cancelled caller leaves the job to end by itself."""
        return await asyncio.get_running_loop().run_in_executor(self._pool, self._guarded, job)

    def _guarded(self, job: Callable[[], T]) -> T:
        try:
            self._spaces.go_home()
            return job()
        finally:
            try:
                self._spaces.go_home()
            except OSError:
                self._pool.shutdown(wait=False)
                self._pool = _pool()
                raise

    def close(self) -> None:
        """Wait for what is under way and end the thread."""
        self._pool.shutdown()


def _pool() -> ThreadPoolExecutor:
    return ThreadPoolExecutor(max_workers=1, thread_name_prefix="netns")
