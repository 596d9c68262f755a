"""ports.TaskMounts on a private tmpfs: ROOT/NODE/TASK/ holds a task's files and its API sockets.

A container that binds a socket file is tied to that file's inode, and a new daemon cannot listen on an old
inode. So the socket is a shared mount of its own, and the container binds it as a slave. A new daemon mounts
a new socket on top, and the kernel propagates that mount into the running container.
"""

import asyncio
import ctypes
import logging
import os
import shutil
import socket
from collections.abc import Callable, Iterable, Iterator, Set
from contextlib import contextmanager, suppress
from pathlib import Path

from swarmpy.adapters.linux import bundles
from swarmpy.plan.agent.tasks.mounts import Mounts, MountSources, TaskFile
from swarmpy.plan.api_socket import CLUSTER, DAEMON, LISTENER_NAME, READ_ONLY

logger = logging.getLogger(__name__)

ROOT = Path("/run/swarmpy-tasks")
"""The directory of tasks' mounts. It is not below /run/swarmpy, which users mount into containers."""

_NOSUID, _NODEV, _BIND, _PRIVATE, _SHARED = 0x2, 0x4, 0x1000, 0x40000, 0x100000
_DETACH = 2
_SOCKET_KINDS = (CLUSTER, READ_ONLY, DAEMON)
_libc = ctypes.CDLL(None, use_errno=True)

ProtocolFactory = Callable[[str], asyncio.BaseProtocol]
"""Returns the protocol for a new connection, given the socket's access level."""


class TmpfsMounts:
    """Implements ports.TaskMounts. A full-access socket gets the owner and mode of the one it replaces."""

    def __init__(
        self,
        node_id: str,
        accept: ProtocolFactory,
        engine_socket: str,
        daemon_socket: Path,
        root: Path = ROOT,
    ) -> None:
        self._root = root
        self._directory = root / node_id
        self._accept = accept
        self._replaced = {CLUSTER: Path(engine_socket), DAEMON: daemon_socket}
        self.daemon_paths: tuple[str, ...] = (str(daemon_socket.absolute()), os.path.realpath(daemon_socket))
        self._tasks: set[str] = set()
        self._servers: dict[tuple[str, str], asyncio.AbstractServer] = {}
        """By task ID and kind of socket."""
        self._copies: list[str] = []
        """The task ID of each open `placeholders` block."""
        self._expired: set[str] = set()
        """The tasks whose directories are kept only for those blocks."""

    async def restore(self) -> None:
        """Mount a new socket over each socket left by the previous daemon."""
        with suppress(FileNotFoundError):
            self._tasks = {entry.name for entry in self._directory.iterdir()}
        for task_id in sorted(self._tasks):
            for access in _SOCKET_KINDS:
                base, cover = self._socket_paths(task_id, access)
                if not base.exists():
                    continue
                try:
                    if cover.exists() and cover.samefile(base):
                        _unmount(base)
                    await self._listen(task_id, access, cover)
                    _mount(str(cover), base, "none", _BIND)
                except OSError as error:
                    logger.warning("cannot restore a task's API socket: task=%s error=%s", task_id, error)

    async def prepare(self, task_id: str, mounts: Mounts) -> MountSources:
        """Create the task's missing files and socket. Writes to a tmpfs do not block, so only bundles,
        which may have thousands of files, need a thread.
        """
        directory = self._make_directory(task_id)
        self._expired.discard(task_id)
        paths = [directory / str(number) for number in range(len(mounts.files))]
        for path, file in zip(paths, mounts.files, strict=True):
            if not path.exists() or path.stat().st_size == 0:  # an empty file may be a placeholder
                _write(path, file)
        api = await self._prepare_socket(task_id, mounts.api) if mounts.api else ""
        daemon = await self._prepare_socket(task_id, DAEMON) if mounts.daemon_targets else ""
        roots: tuple[str, ...] = ()
        if mounts.bundles:
            files = {file.path: str(path) for path, file in zip(paths, mounts.files, strict=True)}
            with self.placeholders(task_id, ()):  # keeps `retain` from removing the directory meanwhile
                roots = await asyncio.to_thread(bundles.provide, directory, mounts, files)
        return MountSources(tuple(map(str, paths)), api, daemon, roots)

    async def _prepare_socket(self, task_id: str, access: str) -> str:
        base, cover = self._socket_paths(task_id, access)
        if (
            task_id,
            access,
        ) not in self._servers or cover.exists():  # the container must bind the lowest mount
            self._remove_sockets(task_id, access)
            await self._listen(task_id, access, base)
            _mount(str(base), base, "none", _BIND)
            _mount("none", base, "none", _SHARED)
        return str(base)

    async def retain(self, task_ids: Set[str]) -> None:
        """Unmount and delete the files of all tasks not in `task_ids`."""
        for task_id in sorted(self._tasks - task_ids):
            if task_id in self._copies:
                self._expired.add(task_id)
            else:
                self._remove(task_id)

    @contextmanager
    def placeholders(self, task_id: str, sources: Iterable[str]) -> Iterator[None]:
        """Create those of `sources` that are missing from the task's directory as empty files."""
        paths = [path for path in map(Path, sources) if path.parent == self._directory / task_id]
        self._copies.append(task_id)
        try:
            if paths and task_id not in self._tasks:
                self._make_directory(task_id)
                self._expired.add(task_id)
            for path in paths:
                if path.suffix == bundles.FOLDER_SUFFIX:
                    path.mkdir(exist_ok=True)
                elif not path.exists():
                    path.touch(0o444)
            yield
        finally:
            self._copies.remove(task_id)
            if task_id in self._expired and task_id not in self._copies:
                self._remove(task_id)

    def close(self) -> None:
        """Close the listening sockets."""
        while self._servers:
            self._servers.popitem()[1].close()

    def _remove(self, task_id: str) -> None:
        self._tasks.discard(task_id)
        self._expired.discard(task_id)
        try:
            for access in _SOCKET_KINDS:
                self._remove_sockets(task_id, access)
            shutil.rmtree(self._directory / task_id)
            if not self._tasks:
                self._directory.rmdir()
        except OSError as error:
            logger.warning("cannot remove a task's secrets: task=%s error=%s", task_id, error)

    def _make_directory(self, task_id: str) -> Path:
        self._root.mkdir(mode=0o700, exist_ok=True)
        if not self._root.is_mount():
            _mount("tmpfs", self._root, "tmpfs", _NOSUID | _NODEV, "mode=700")
            _mount("none", self._root, "none", _PRIVATE)  # keep the socket mounts out of its peer group
        self._tasks.add(task_id)
        directory = self._directory / task_id
        directory.mkdir(parents=True, exist_ok=True)
        return directory

    def _socket_paths(self, task_id: str, access: str) -> tuple[Path, Path]:
        """Return the path that the container binds, and the path of the socket later mounted over it."""
        return self._directory / task_id / f"{access}.sock", self._directory / task_id / f"{access}.next"

    async def _listen(self, task_id: str, access: str, path: Path) -> None:
        listener = socket.socket(socket.AF_UNIX)
        try:
            _bind(listener, path, None if access == READ_ONLY else self._replaced[access].stat())
            loop = asyncio.get_running_loop()
            level = CLUSTER if access == DAEMON else access
            self._servers[task_id, access] = await loop.create_server(
                lambda: self._accept(level), sock=listener
            )
        except BaseException:
            listener.close()
            raise

    def _remove_sockets(self, task_id: str, access: str) -> None:
        if (server := self._servers.pop((task_id, access), None)) is not None:
            server.close()
        for path in self._socket_paths(task_id, access):
            _remove_socket(path)


def remove_all_mounts(root: Path = ROOT) -> None:
    """Unmount and delete the files of all tasks, under any node ID. Failures are logged."""
    for directory in list(root.glob("*")):
        try:
            for path in list(directory.glob("*/*.sock")):
                _remove_socket(path)
            shutil.rmtree(directory)
        except OSError as error:
            logger.warning("cannot remove tasks' secrets: directory=%s error=%s", directory, error)


def _remove_socket(path: Path) -> None:
    while _libc.umount2(bytes(path), _DETACH) == 0:
        pass
    path.unlink(missing_ok=True)


def _bind(listener: socket.socket, path: Path, owner_stat: os.stat_result | None) -> None:
    """Bind with the owner and mode of `owner_stat`, or world-writable if it is None.

    The socket is bound under a temporary name and renamed: an event loop may unlink its server's path on
    close, and the next daemon needs the file as a mount point.
    """
    temporary = path.with_name(LISTENER_NAME)
    temporary.unlink(missing_ok=True)
    listener.bind(str(temporary))
    if owner_stat is not None:
        os.chown(temporary, owner_stat.st_uid, owner_stat.st_gid)
    temporary.chmod(owner_stat.st_mode & 0o777 if owner_stat is not None else 0o666)
    temporary.rename(path)


def _write(path: Path, file: TaskFile) -> None:
    """Write atomically: a file that exists is complete."""
    temporary = path.with_suffix(".new")
    temporary.write_bytes(file.data)
    os.chown(temporary, file.uid, file.gid)
    temporary.chmod(file.mode)
    temporary.rename(path)


def _mount(source: str, target: Path, kind: str, flags: int, options: str = "") -> None:
    if _libc.mount(source.encode(), bytes(target), kind.encode(), ctypes.c_ulong(flags), options.encode()):
        raise _last_error(target)


def _unmount(target: Path) -> None:
    if _libc.umount2(bytes(target), _DETACH):
        raise _last_error(target)


def _last_error(path: Path) -> OSError:
    number = ctypes.get_errno()
    return OSError(number, os.strerror(number), str(path))
