"""Simulated disk on which unsynced writes and renames can be lost or torn by a power loss.

The model is the weakest that POSIX allows: data is durable after `sync` of its file, and names after
`sync_dir` of their directory. Anything else survives a power loss at random. Killing a process loses no
written data. Directories are durable once created.
"""

import asyncio
import errno
import os
import random
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from swarmpy.sim.runtime.loop import Process
from swarmpy.sim.runtime.trace import Trace

SECTOR_SIZE = 512
"""Size in bytes of an atomic device write."""

HANG_POLL_INTERVAL = 0.25
"""Seconds between checks whether a hung disk works again."""

DiskHook = Callable[[str, str], None]
"""Called before and after each operation with ("before OP" or "after OP", path)."""


@dataclass(slots=True)
class _File:
    """An inode. The durable content is the first `synced` bytes, or `base` if rewritten since the last
    sync.
    """

    data: bytearray = field(default_factory=bytearray)
    synced: int = 0
    base: bytes | None = None
    lost_from: int | None = None
    """Offset from which data can never become durable after a failed sync, even if later syncs succeed."""

    def mark_rewritten(self) -> None:
        if self.base is None:
            self.base = bytes(self.data[: self.synced])

    def sync(self) -> None:
        if self.lost_from is not None:
            if self.base is None:
                self.synced = min(len(self.data), self.lost_from)
            return
        self.base = None
        self.synced = len(self.data)

    def after_crash(self, rng: random.Random) -> bytes:
        durable = self.base if self.base is not None else bytes(self.data[: self.synced])
        present = bytes(self.data)
        if present == durable:
            return durable
        roll = rng.random()
        if roll < 0.4:
            return durable
        if self.base is None:
            return _torn_tail(present, self.synced, rng)
        if roll < 0.7:
            return present
        cut = rng.randint(0, len(present))
        return present[:cut] + durable[cut:]


def _torn_tail(data: bytes, synced: int, rng: random.Random) -> bytes:
    """Return a random prefix of the appended data, in which some unsynced sectors may be zeroed."""
    cut = rng.randint(synced, len(data))
    surviving = bytearray(data[:cut])
    if rng.random() < 0.5:
        return bytes(surviving)
    start = synced
    while start < cut:
        end = min(cut, (start // SECTOR_SIZE + 1) * SECTOR_SIZE)
        if rng.random() < 0.4:
            surviving[start:end] = bytes(end - start)
        start = end
    return bytes(surviving)


@dataclass(frozen=True, slots=True)
class _DirectoryOp:
    """An unsynced change to `directory`. Each entry maps a path to its file, or to None if removed."""

    directory: str
    entries: tuple[tuple[str, _File | None], ...]


def _parent(path: str) -> str:
    return path.rpartition("/")[0]


class SimStorage:
    """One node's storage device, which outlives its processes. Times are in seconds, sizes in bytes."""

    HEALTHY_LATENCY = (0.0002, 0.001)
    """Range of job latency on a healthy disk, in seconds."""

    def __init__(self, seed: str) -> None:
        self.rng = random.Random(seed)  # noqa: S311  must be deterministic
        self.live: dict[str, _File] = {}
        self.durable: dict[str, _File] = {}
        self.directories: set[str] = {""}
        self.pending: list[_DirectoryOp] = []
        self.capacity: int | None = None
        """Capacity in bytes, or None for unlimited."""
        self.latency = self.HEALTHY_LATENCY
        """Latency range of a `run_blocking` job."""
        self.failing_sync = 0
        """Number of upcoming syncs that fail with EIO."""
        self.write_error = 0
        """The errno with which every write fails, or 0."""
        self.hangs = False
        """Whether all requests wait."""
        self.generation = 0
        """Number of times the disk was wiped."""

    @property
    def used(self) -> int:
        """Total size of all files, in bytes."""
        return sum(len(file.data) for file in self.live.values())

    @property
    def free_bytes(self) -> int:
        """Remaining capacity, in bytes."""
        return 1 << 60 if self.capacity is None else max(0, self.capacity - self.used)

    def check_writable(self) -> None:
        """Raise OSError if the disk has failed or is read-only."""
        if self.write_error:
            raise OSError(self.write_error, os.strerror(self.write_error))

    def power_cut(self) -> None:
        """Randomly lose or tear unsynced changes, and make the rest durable."""
        surviving_ops = (
            len(self.pending) if self.rng.random() < 0.3 else self.rng.randint(0, len(self.pending))
        )
        names = dict(self.durable)
        for op in self.pending[:surviving_ops]:
            _apply_op(names, op)
        recovered: dict[int, _File] = {}
        for path in sorted(names):
            file = names[path]
            if id(file) not in recovered:
                data = bytearray(file.after_crash(self.rng))
                recovered[id(file)] = _File(data, synced=len(data))
            names[path] = recovered[id(file)]
        self.live = names
        self.durable = dict(names)
        self.pending = []

    def worst_case_copy(self) -> SimStorage:
        """Return a copy with only the data that is guaranteed to survive a power loss now."""
        other = SimStorage("unlucky")
        other.directories = set(self.directories)
        for path, file in self.durable.items():
            data = bytearray(file.base if file.base is not None else file.data[: file.synced])
            other.live[path] = other.durable[path] = _File(data, synced=len(data))
        return other

    def wipe(self) -> None:
        """Replace the disk with an empty one."""
        self.live = {}
        self.durable = {}
        self.pending = []
        self.directories = {""}
        self.generation += 1

    def erase(self, path: str) -> None:
        """Delete one file, including its durable copy."""
        self.live.pop(path, None)
        self.durable.pop(path, None)
        self.pending = [op for op in self.pending if all(name != path for name, _ in op.entries)]

    def flip_bits(self, path: str, offset: int, mask: int = 1) -> None:
        """XOR the stored byte at `offset` with `mask`."""
        file = self.live[path]
        file.data[offset] ^= mask
        if file.base is not None:
            file.base = bytes(file.data)

    def change_directory(self, directory: str, *entries: tuple[str, _File | None]) -> None:
        """Change directory entries. They become durable when the directory is synced."""
        op = _DirectoryOp(directory, entries)
        _apply_op(self.live, op)
        self.pending.append(op)

    def sync_directory(self, directory: str) -> None:
        """Make the directory's entries durable."""
        rest = []
        for op in self.pending:
            if op.directory == directory:
                _apply_op(self.durable, op)
            else:
                rest.append(op)
        self.pending = rest


def _apply_op(names: dict[str, _File], op: _DirectoryOp) -> None:
    for path, file in op.entries:
        if file is None:
            names.pop(path, None)
        else:
            names[path] = file


class SimDisk:
    """`ports.Disk` on a `SimStorage`, valid for one process run."""

    def __init__(
        self,
        storage: SimStorage,
        process: Process | None = None,
        *,
        trace: Trace | None = None,
        hook: DiskHook | None = None,
    ) -> None:
        self._storage = storage
        self._process = process
        self._trace = trace
        self.hook = hook
        self._jobs: deque[tuple[Callable[[], Any], asyncio.Future[Any]]] = deque()

    # ------------------------------------------------------------ reading

    def list(self, folder: str) -> list[str]:
        """Return the sorted names in `folder`."""
        self._check_alive()
        prefix = folder.rstrip("/") + "/" if folder.strip("/") else ""
        names = {
            path[len(prefix) :].partition("/")[0]
            for path in (*self._storage.live, *self._storage.directories)
            if path.startswith(prefix) and len(path) > len(prefix)
        }
        return sorted(names)

    def exists(self, path: str) -> bool:
        """Whether the file exists."""
        self._check_alive()
        return path in self._storage.live or path in self._storage.directories

    def read(self, path: str) -> bytes:
        """Return the file's content. Raises FileNotFoundError."""
        self._check_alive()
        return bytes(self._file(path).data)

    # ------------------------------------------------------------ writing

    def append(self, path: str, data: bytes) -> None:
        """Append `data`. A full disk can leave a partial write."""
        self._before_op("append", path, data)
        file = self._storage.live.get(path) or self._create(path)
        free_bytes = self._storage.free_bytes
        file.data += data[:free_bytes]
        if free_bytes < len(data):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)
        self._after_op("append", path)

    def write(self, path: str, data: bytes) -> None:
        """Overwrite the file in place. Not atomic."""
        self._before_op("write", path, data)
        file = self._storage.live.get(path) or self._create(path)
        file.mark_rewritten()
        free_bytes = self._storage.free_bytes + len(file.data)
        file.data[:] = data[:free_bytes]
        if free_bytes < len(data):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)
        self._after_op("write", path)

    def replace(self, path: str, data: bytes | bytearray) -> None:
        """Write a temporary file, sync, rename and sync the directory. A crash can occur between steps."""
        temporary = path + ".tmp"
        if temporary in self._storage.live:
            self.unlink(temporary)
        try:
            self.append(temporary, bytes(data))
            self.sync(temporary)
        except OSError:
            self.unlink(temporary)
            raise
        self.rename(temporary, path)
        self.sync_dir(_parent(path))

    def sync(self, path: str) -> None:
        """Make the content durable. After an EIO, the unsynced pages are permanently lost."""
        self._before_op("sync", path)
        file = self._file(path)
        if self._storage.failing_sync > 0:
            self._storage.failing_sync -= 1
            file.lost_from = min(file.synced, len(file.data)) if file.lost_from is None else file.lost_from
            raise OSError(errno.EIO, os.strerror(errno.EIO), path)
        file.sync()
        self._after_op("sync", path)

    def sync_dir(self, directory: str) -> None:
        """Make the directory's entries durable."""
        self._before_op("sync_dir", directory)
        self._storage.sync_directory(directory.strip("/"))
        self._after_op("sync_dir", directory)

    def close_files(self) -> None:
        """Do nothing: open files hold no space in the simulation."""

    def rename(self, old: str, new: str) -> None:
        """Rename `old` to `new`, replacing any existing file."""
        self._before_op("rename", old)
        file = self._file(old)
        if _parent(old) == _parent(new):
            self._storage.change_directory(_parent(new), (old, None), (new, file))
        else:
            self._storage.change_directory(_parent(new), (new, file))
            self._storage.change_directory(_parent(old), (old, None))
        self._after_op("rename", new)

    def unlink(self, path: str) -> None:
        """Remove the file if it exists."""
        self._before_op("unlink", path)
        if path in self._storage.live:
            self._storage.change_directory(_parent(path), (path, None))
        self._after_op("unlink", path)

    def mkdir(self, directory: str) -> None:
        """Create the directory and its parents."""
        self._before_op("mkdir", directory)
        parts = directory.strip("/").split("/")
        self._storage.directories |= {"/".join(parts[: end + 1]) for end in range(len(parts))}

    async def run_blocking[T](self, job: Callable[[], T]) -> T:
        """Run `job` in submission order, with simulated latency before and after.

        As in a thread, a job that has started completes even if its caller is cancelled.
        """
        done: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._jobs.append((job, done))
        if len(self._jobs) == 1:
            self._schedule(self._run_next_job)
        return await done

    def _run_next_job(self) -> None:
        if self._storage.hangs:
            asyncio.get_running_loop().call_later(HANG_POLL_INTERVAL, self._run_next_job)
            return
        job, done = self._jobs[0]
        if done.cancelled():
            self._advance_queue()
            return
        try:
            result = job()
        except Exception as error:
            self._schedule(self._complete_job, done, None, error)
        else:
            self._schedule(self._complete_job, done, result, None)

    def _complete_job(self, done: asyncio.Future[Any], result: Any, error: Exception | None) -> None:
        if not done.done():
            if error is None:
                done.set_result(result)
            else:
                done.set_exception(error)
        self._advance_queue()

    def _advance_queue(self) -> None:
        self._jobs.popleft()
        if self._jobs:
            self._schedule(self._run_next_job)

    def _schedule(self, step: Callable[..., None], *args: Any) -> None:
        delay = self._storage.rng.uniform(*self._storage.latency) / 2
        asyncio.get_running_loop().call_later(delay, step, *args)

    # ------------------------------------------------------------ helpers

    def _check_alive(self) -> None:
        if self._process is not None and not self._process.alive:
            raise OSError(errno.EIO, "the process that opened this disk is dead")

    def _before_op(self, name: str, path: str, data: bytes = b"") -> None:
        self._check_alive()
        self._storage.check_writable()
        if self._trace is not None:
            self._trace.mark(f"{name} {path} {len(data)}".encode())
        if self.hook is not None:
            self.hook(f"before {name}", path)

    def _after_op(self, name: str, path: str) -> None:
        if self.hook is not None:
            self.hook(f"after {name}", path)

    def _file(self, path: str) -> _File:
        file = self._storage.live.get(path)
        if file is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
        return file

    def _create(self, path: str) -> _File:
        directory = _parent(path)
        if directory not in self._storage.directories:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), directory)
        if self._storage.free_bytes <= 0:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)
        file = _File()
        self._storage.change_directory(directory, (path, file))
        return file


class SimDiskTester:
    """`DiskTester` on a machine's only disk."""

    def __init__(self, storage: SimStorage) -> None:
        self._storage = storage

    def disks(self, engine_info: Mapping[str, Any]) -> Mapping[str, str]:
        """Return the disk."""
        return {"/dev/sda (/)": "/"}

    async def write(self, directory: str) -> None:
        """Take as long as the disk's slowest request, and fail as it does."""
        await asyncio.sleep(self._storage.latency[1])
        while self._storage.hangs:  # noqa: ASYNC110  the storage outlives the event loop's processes
            await asyncio.sleep(HANG_POLL_INTERVAL)
        self._storage.check_writable()
        if not self._storage.free_bytes:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    async def clean(self, directory: str) -> None:
        """Do nothing: a test write leaves no file."""
