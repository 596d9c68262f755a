"""ports.Disk: file operations confined to the node's state directory.

Each path component is opened with O_NOFOLLOW relative to its parent, so a symlink planted in the state
directory is rejected. Files have mode 0600 and directories 0700.
"""

import asyncio
import errno
import os
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

_FILE_MODE = 0o600
_DIR_MODE = 0o700
_DIR_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_TEMP_SUFFIX = ".tmp"


class DiskThread:
    """One thread for blocking calls, which starts at its first use."""

    def __init__(self) -> None:
        self._pool: ThreadPoolExecutor | None = None

    async def run[T](self, job: Callable[[], T]) -> T:
        """Run `job`, in submission order. Raises OSError if the thread cannot start."""
        if self._pool is None:
            self._pool = _start_worker()
        return await asyncio.get_running_loop().run_in_executor(self._pool, job)

    def close(self) -> None:
        """Wait for submitted jobs and stop the thread."""
        pool = self._pool
        self._pool = None
        if pool is not None:
            pool.shutdown(wait=True)


class FileDisk:
    """Files below `root`, with one worker thread that `close` stops.

    Call the blocking methods on that thread, except in tests. The file last appended to stays open until it
    is synced, so that fdatasync reports delayed write errors.
    """

    def __init__(self, root: str | os.PathLike[str]) -> None:
        self._root = os.fspath(root)
        self._thread = DiskThread()
        self._append_file: tuple[str, int] | None = None
        if not os.path.isdir(root):  # mkdir waits for a frozen file system even if there is nothing to do
            os.makedirs(root, mode=_DIR_MODE, exist_ok=True)

    # -------------------------------------------------- reading

    def list(self, folder: str) -> list[str]:
        """Return the sorted names in `folder`, or [] if it does not exist."""
        try:
            with self._open_dir(_split_path(folder)) as fd:
                return sorted(os.listdir(fd))
        except FileNotFoundError:
            return []

    def exists(self, path: str) -> bool:
        """Return whether the file exists."""
        try:
            with self._open_parent(path) as (fd, name):
                os.stat(name, dir_fd=fd, follow_symlinks=False)
        except FileNotFoundError:
            return False
        return True

    def read(self, path: str) -> bytes:
        """Return the file's contents. Raises FileNotFoundError."""
        with self._open_parent(path) as (fd, name):
            file = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=fd)
            with os.fdopen(file, "rb") as stream:
                return stream.read()

    # -------------------------------------------------- writing

    def append(self, path: str, data: bytes) -> None:
        """Append `data` to the file, creating it if necessary."""
        if self._append_file is None or self._append_file[0] != path:
            self.close_files()
            with self._open_parent(path) as (fd, name):
                file = _create(name, fd, os.O_APPEND)
            self._append_file = (path, file)
        _write_all(self._append_file[1], data)

    def write(self, path: str, data: bytes) -> None:
        """Replace the file's content in place."""
        self.close_files()
        with self._open_parent(path) as (fd, name):
            file = _create(name, fd, os.O_TRUNC)
            try:
                _write_all(file, data)
            finally:
                os.close(file)

    def replace(self, path: str, data: bytes | bytearray) -> None:
        """Replace the file atomically and durably: write a temporary file, fsync, rename, fsync the
        directory.

        On failure the temporary file is removed, so that it does not use up the rest of a full disk.
        """
        self.close_files()
        with self._open_parent(path) as (fd, name):
            temporary = name + _TEMP_SUFFIX
            file = _create(temporary, fd, os.O_TRUNC)
            try:
                try:
                    _write_all(file, data)
                    os.fsync(file)
                finally:
                    os.close(file)
                os.rename(temporary, name, src_dir_fd=fd, dst_dir_fd=fd)
            except OSError:
                with suppress(OSError):
                    os.unlink(temporary, dir_fd=fd)
                raise
            os.fsync(fd)

    def sync(self, path: str) -> None:
        """fdatasync the file."""
        if self._append_file is not None and self._append_file[0] == path:
            os.fdatasync(self._append_file[1])
            return
        with self._open_file(path, os.O_WRONLY) as file:
            os.fdatasync(file)

    def sync_dir(self, directory: str) -> None:
        """Make creations, renames and removals in `directory` durable."""
        with self._open_dir(_split_path(directory)) as fd:
            os.fsync(fd)

    def rename(self, old: str, new: str) -> None:
        """Rename `old` to `new`, replacing `new` if it exists."""
        self.close_files()
        with self._open_parent(old) as (source, name), self._open_parent(new) as (target, new_name):
            os.rename(name, new_name, src_dir_fd=source, dst_dir_fd=target)

    def unlink(self, path: str) -> None:
        """Remove a file, if it exists."""
        self.close_files()
        try:
            with self._open_parent(path) as (fd, name):
                os.unlink(name, dir_fd=fd)
        except FileNotFoundError:
            return

    def mkdir(self, directory: str) -> None:
        """Durably create the directory and its parents, if they do not exist."""
        parts = _split_path(directory)
        for depth, name in enumerate(parts):
            with self._open_dir(parts[:depth]) as fd:
                with suppress(FileExistsError):
                    os.mkdir(name, _DIR_MODE, dir_fd=fd)
                os.fsync(fd)  # even if it existed: its creator may have crashed before syncing

    def close_files(self) -> None:
        """Close the file last appended to."""
        if self._append_file is not None:
            _, file = self._append_file
            self._append_file = None
            os.close(file)

    # -------------------------------------------------- the worker

    async def run_blocking[T](self, job: Callable[[], T]) -> T:
        """Run `job` on the worker thread, in submission order. Raises OSError if the thread cannot start."""
        return await self._thread.run(job)

    def close(self) -> None:
        """Wait for submitted jobs and stop the worker."""
        self._thread.close()
        self.close_files()

    # -------------------------------------------------- paths

    @contextmanager
    def _open_dir(self, parts: tuple[str, ...]) -> Iterator[int]:
        """Yield a descriptor of the directory, without following symlinks below the root."""
        fd = os.open(self._root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            for part in parts:
                child = os.open(part, _DIR_FLAGS, dir_fd=fd)
                os.close(fd)
                fd = child
            yield fd
        finally:
            os.close(fd)

    @contextmanager
    def _open_parent(self, path: str) -> Iterator[tuple[int, str]]:
        parts = _split_path(path)
        if not parts:
            raise ValueError("a file path is required")
        with self._open_dir(parts[:-1]) as fd:
            yield fd, parts[-1]

    @contextmanager
    def _open_file(self, path: str, flags: int) -> Iterator[int]:
        with self._open_parent(path) as (fd, name):
            file = os.open(name, flags | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=fd)
        try:
            yield file
        finally:
            os.close(file)


def _start_worker() -> ThreadPoolExecutor:
    """Return a pool whose thread is running.

    A pool that fails to start its thread keeps the submitted job, and would run it much later.
    """
    pool = ThreadPoolExecutor(1, thread_name_prefix="disk")
    try:
        pool.submit(lambda: None)
    except RuntimeError as error:
        raise OSError(errno.EAGAIN, "cannot start a thread") from error
    return pool


def _split_path(path: str) -> tuple[str, ...]:
    parts = tuple(part for part in path.split("/") if part and part != ".")
    if path.startswith("/") or ".." in parts:
        raise ValueError(f"path {path!r} is outside the state directory")
    return parts


def _create(name: str, dir_fd: int, flags: int) -> int:
    flags |= os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC
    return os.open(name, flags, _FILE_MODE, dir_fd=dir_fd)


def _write_all(file: int, data: bytes | bytearray) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(file, view) :]
