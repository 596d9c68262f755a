"""`ResticCommands`: restic's command lines and output, as far as all versions from 0.12 share them."""

import asyncio
import os
import re
import secrets
import shutil
import stat
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import ExitStack, aclosing, asynccontextmanager, suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from swarmpy.adapters.linux.file_systems import file_system_type
from swarmpy.features.snapshots.adapter.restic import built_in, exact, extras
from swarmpy.features.snapshots.adapter.restic.gateway import RcloneGateway
from swarmpy.features.snapshots.adapter.restic.process import (
    LockedError,
    Process,
    is_running,
    memory_file,
    read_line,
    run,
)
from swarmpy.features.snapshots.adapter.restic.relay import abort_if_refused
from swarmpy.features.snapshots.adapter.scripts import run_script, script
from swarmpy.features.snapshots.port.gateway import Gateway
from swarmpy.features.snapshots.port.restic import IncompleteListingError, ResticError, Saved, StoredFile
from swarmpy.features.snapshots.port.store import Control
from swarmpy.features.snapshots.streams.store import NodeStore
from swarmpy.model import decoding
from swarmpy.model.objects import Repository
from swarmpy.model.snapshots import DATA_DIRECTORY, TAG, ResticSnapshot, process_name
from swarmpy.model.specs import SECOND
from swarmpy.model.storage import is_network
from swarmpy.model.streams.snapshots import Lock
from swarmpy.ports import MAX_CHUNK_BYTES

ANSWER_TIMEOUT = 60.0
"""Seconds for a command that transfers almost nothing. Newer versions retry a dead server for 15 minutes."""
LISTING_TIMEOUT = 600.0
"""Seconds for listing snapshots. Without a cache, each is a request."""
STALL_TIMEOUT = 1200.0
"""Seconds without progress after which a backup is given up, as on a mount whose server is gone."""
LOCK_RETRY_DELAYS = (0, 2, 5, 10, 15, 30)
"""Seconds before each further attempt on a locked repository."""
MAX_REPLAYED_BYTES = 64 << 20
"""How much of a stream is kept for another attempt. restic reads nothing before it has its lock."""
FORGET_BATCH = 1000
MAX_EXTRAS_BYTES = 256 << 20
_NOT_IN_SNAPSHOT = "not found in snapshot"
_NO_OTHER_PROCESSES = ("unshare", "--pid", "--fork", "--kill-child", "--")
_PACKS_READ = re.compile(rb"(\d+)\.\d+% +\d+ / \d+ packs")


class _Listed(msgspec.Struct):
    id: str
    time: datetime
    hostname: str = ""
    tags: list[str] | None = None


class _Node(msgspec.Struct):
    """A line of `restic ls`. The first describes the snapshot, and has no `path`."""

    path: str = ""
    type: str = ""
    mode: int = 0
    uid: int = 0
    gid: int = 0
    size: int = 0
    mtime: datetime | None = None


class _Config(msgspec.Struct):
    id: str


class _Report(msgspec.Struct):
    """A line of the output of `restic backup --json`."""

    message_type: str
    bytes_done: int = 0
    files_done: int = 0
    snapshot_id: str = ""
    total_bytes_processed: int = 0
    data_added: int = 0


def _decode(output: bytes, kind: Any) -> Any:
    try:
        return decoding.from_json(output, kind)
    except msgspec.MsgspecError as error:
        raise ResticError(f"cannot understand restic's output: {error}") from None


def _own_snapshots(listed: Sequence[_Listed], host: str) -> list[ResticSnapshot]:
    found = (
        ResticSnapshot(
            id=item.id,
            time=round(item.time.timestamp() * 1e6) * 1000,
            host=item.hostname,
            tags=tuple(item.tags or ()),
        )
        for item in listed
    )
    own = (item for item in found if TAG in item.tags and host in ("", item.host))
    return sorted(own, key=lambda item: (item.time, item.id))


def _file_system(path: str) -> str:
    """Return the type of the file system on which `path` is or would be created. This blocks."""
    return file_system_type(next(one for one in (Path(path), *Path(path).parents) if os.path.exists(one)))


def _free_space(path: str) -> int:
    """Create a directory unless it exists, and return the free bytes of its file system. This blocks."""
    try:
        Path(path).mkdir(mode=0o700, exist_ok=True)
        return shutil.disk_usage(path).free
    except OSError as error:
        raise ResticError(f"cannot use {path}: {error.strerror}") from None


def _snapshot_path(path: str) -> str:
    return f"/{DATA_DIRECTORY}/{extras.decode(path)}"


def _backup_command(host: str, tags: Sequence[str]) -> list[str]:
    """Return the common arguments of `restic backup`.

    restic has a cache for each repository. `--cleanup-cache` removes the caches that were unused for 30 days.
    """
    return ["backup", "--json", "--cleanup-cache", f"--host={host}", *(f"--tag={tag}" for tag in tags)]


def _stall_error(restic: Process) -> ResticError:
    return restic.error(f"restic made no progress for {STALL_TIMEOUT / 60:.0f} minutes")


async def _follow_backup(
    restic: Process, progress: Callable[[int], None] | None = None, *, live: bool = False
) -> Saved:
    """Read the reports of a backup until it ends."""
    summary = None
    done = (0, 0)
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(STALL_TIMEOUT) as stall:
            while line := await read_line(restic.stdout):
                try:
                    report = decoding.from_json(line[max(line.find(b"{"), 0) :], _Report)
                except msgspec.MsgspecError:
                    continue
                if report.message_type == "summary":
                    summary = report
                elif (report.bytes_done, report.files_done) > done:
                    done = report.bytes_done, report.files_done
                    stall.reschedule(loop.time() + STALL_TIMEOUT)
                    if progress is not None:
                        progress(report.bytes_done)
    except TimeoutError:
        raise _stall_error(restic) from None
    await restic.finish(live=live)
    if summary is None or not summary.snapshot_id:
        raise restic.error("restic stored no snapshot")
    return Saved(summary.snapshot_id, summary.total_bytes_processed, summary.data_added)


class ResticCommands:
    """Implements `Restic`."""

    def __init__(self, cache: Path, node_id: str = "", store: NodeStore | None = None) -> None:
        self._store = store
        self._cache = cache
        self._node_id = node_id
        self.gateway: Gateway = RcloneGateway(self, cache, store)

    def in_cluster(self, control: Callable[[], Control]) -> ResticCommands:
        """Return a restic that also reaches the built-in repository."""
        return ResticCommands(self._cache, self._node_id, NodeStore(control))

    async def init(self, repository: Repository) -> None:
        """Create the repository. A path's parent must exist, since it is usually a mount point."""
        if repository.is_built_in:
            await built_in.create(self._store, repository)
            return
        parent = Path(repository.location).parent
        if parent.is_absolute() and not await asyncio.to_thread(os.path.isdir, parent):
            raise ResticError(f"{parent} does not exist: mount the storage there, on every node")
        await self._output(repository, "init", limit=ANSWER_TIMEOUT)

    async def is_local(self, repository: Repository) -> bool:
        """Return whether the location is a path on anything but a network file system."""
        if not repository.location.startswith("/"):
            return False
        return not is_network(await asyncio.to_thread(_file_system, repository.location))

    async def identify(self, repository: Repository) -> str:
        """Return the repository's ID."""
        output = await self._output(repository, "cat", "config", "--no-lock", "--json", limit=ANSWER_TIMEOUT)
        return str(_decode(output, _Config).id)

    async def snapshots(self, repository: Repository, host: str = "") -> list[ResticSnapshot]:
        """List swarmpy's snapshots, oldest first.

        If restic cannot load a snapshot, it only prints a warning. After any warning, a second listing is
        therefore compared with the names of the repository's files.
        """
        if repository.is_built_in and not await built_in.exists(self._store, repository):
            return []  # the first snapshot creates it
        listed, warning = await self._all_snapshots(repository)
        if not warning:
            return _own_snapshots(listed, host)
        stored = await self._ids(repository, "snapshots")
        listed, warning = await self._all_snapshots(repository)
        found = _own_snapshots(listed, host)
        if warning and (unreadable := sorted(set(stored) - {item.id for item in listed})):
            raise IncompleteListingError(
                f"restic cannot read {len(unreadable)} of the repository's {len(stored)} snapshots "
                f"({warning}): try again, and if snapshots/{unreadable[0]} stays unreadable, repair that "
                "file in the storage or move it out of the repository",
                found,
                unreadable,
            )
        return found

    async def _all_snapshots(self, repository: Repository) -> tuple[list[_Listed], str]:
        command = ("snapshots", "--no-lock", "--json")
        output, warning = await self._answer(repository, command, limit=LISTING_TIMEOUT)
        return _decode(output, list[_Listed] | None) or [], warning

    async def backup(
        self,
        repository: Repository,
        directory: str,
        entry: str,
        *,
        host: str,
        tags: Sequence[str],
        parent: str = "",
        live: bool = False,
        progress: Callable[[int], None] | None = None,
    ) -> Saved:
        """Store DIRECTORY/ENTRY.

        restic is never left to choose the parent snapshot, because it might choose that of a failed attempt.
        """
        basis = f"--parent={parent}" if parent else "--force"
        command = (*_backup_command(host, tags), basis, "--", entry, extras.FILE)
        untrusted = f"{directory}/{entry}" if live else ""

        async def attempt() -> Saved:
            async with self._run(
                repository, command, directory=directory, background=True, untrusted=untrusted
            ) as restic:
                return await _follow_backup(restic, progress, live=live)

        async with exact.recorded(directory, entry, live=live) as size:
            saved = await self._when_unlocked(repository, attempt)
        return Saved(saved.id, size, saved.added)

    async def backup_stream(
        self,
        repository: Repository,
        name: str,
        chunks: AsyncIterator[bytes],
        *,
        host: str,
        tags: Sequence[str],
        time: int = 0,
        background: bool = False,
    ) -> Saved:
        """Store `chunks` as one file."""
        command = [*_backup_command(host, tags), "--force", "--stdin", f"--stdin-filename={name}"]
        if time:
            command.append(f"--time={datetime.fromtimestamp(time // SECOND, UTC):%Y-%m-%d %H:%M:%S}")
        source = _Replayable(chunks)

        async def attempt() -> Saved:
            async with self._run(repository, command, background=background) as restic:
                result = asyncio.create_task(_follow_backup(restic))
                writing = asyncio.create_task(source.write_to(restic.stdin))
                try:
                    await asyncio.wait([result, writing], return_when=asyncio.FIRST_EXCEPTION)
                    if writing.done():
                        writing.result()
                    return result.result()
                finally:
                    result.cancel()
                    writing.cancel()
                    await asyncio.gather(result, writing, return_exceptions=True)

        return await self._when_unlocked(repository, attempt)

    async def stat(self, repository: Repository, snapshot: str, path: str) -> StoredFile | None:
        """Describe a path. restic lists the path before its contents, so the rest of the listing
        is not read.
        """
        async with self._run(repository, ("ls", "--no-lock", "--json", "--", snapshot, path)) as restic:
            while line := await read_line(restic.stdout):
                with suppress(msgspec.MsgspecError):
                    node = decoding.from_json(line, _Node)
                    if node.path == path:
                        mode = {"dir": stat.S_IFDIR, "file": stat.S_IFREG}.get(
                            node.type, 0
                        ) | node.mode & 0o777
                        mtime = int(node.mtime.timestamp()) if node.mtime else 0
                        return StoredFile(mode=mode, uid=node.uid, gid=node.gid, size=node.size, mtime=mtime)
            await restic.finish()
        return None

    async def dump(self, repository: Repository, snapshot: str, path: str) -> AsyncGenerator[bytes]:
        """Yield a file of a snapshot."""
        async with self._run(repository, ("dump", "--no-lock", "--quiet", "--", snapshot, path)) as restic:
            while data := await restic.stdout.read(MAX_CHUNK_BYTES):
                yield data
            await restic.finish()

    async def restore(self, repository: Repository, snapshot: str, target: str) -> None:
        """Write a volume's files into `target`. It takes no lock, so it needs no write access."""
        root = f"{target}/{DATA_DIRECTORY}"
        failure = "cannot restore the volume's files exactly"
        command = ("restore", "--no-lock", "--quiet", f"--target={target}")
        if (found := await self._extras(repository, snapshot)) is None:
            await self._output(repository, *command, "--", snapshot)
            if await asyncio.to_thread(os.path.isdir, root):
                await run_script(extras, failure, "dig", root)
            return
        separate = exact.written_separately(found, await asyncio.to_thread(_free_space, target))
        paths = (_snapshot_path(path) for entry in separate for path in entry.paths)
        await self._output(
            repository, *command, *map(exact.exclusion, (f"/{extras.FILE}", *paths)), "--", snapshot
        )
        for path in (entry.paths[0] for entry in separate):
            dump = ("dump", "--no-lock", "--quiet", "--", snapshot, _snapshot_path(path))
            try:
                await self._answer(repository, dump, wrapper=(*script(extras), "write", root, path))
            except ResticError as error:
                if not (found.live and _NOT_IN_SNAPSHOT in str(error)):
                    raise
        await run_script(extras, failure, "apply", root, stdin=msgspec.json.encode(found))

    async def _extras(self, repository: Repository, snapshot: str) -> extras.Extras | None:
        """Return a snapshot's record of the file details that restic loses, or None if it has no
        such record.
        """
        data = bytearray()
        try:
            async with aclosing(self.dump(repository, snapshot, f"/{extras.FILE}")) as chunks:
                async for chunk in chunks:
                    data += chunk
                    if len(data) > MAX_EXTRAS_BYTES:
                        raise ResticError(
                            f"the snapshot's {extras.FILE} is too large: restore it with restic"
                        )
        except ResticError as error:
            if _NOT_IN_SNAPSHOT in str(error):
                return None
            raise
        found: extras.Extras = _decode(bytes(data), extras.Extras)
        return found

    async def forget(self, repository: Repository, snapshots: Sequence[str]) -> None:
        """Remove snapshots."""
        for start in range(0, len(snapshots), FORGET_BATCH):
            batch = snapshots[start : start + FORGET_BATCH]
            _, warning = await self._when_unlocked(
                repository, partial(self._answer, repository, ("forget", "--quiet", "--", *batch))
            )
            if warning and any(
                key.startswith(tuple(batch)) for key in await self._ids(repository, "snapshots")
            ):
                raise ResticError(f"restic did not remove all expired snapshots: {warning}")

    async def prune(self, repository: Repository, *, repack: bool = True) -> None:
        """Remove unused data.

        The repack limit is 1 byte, because before restic 0.14 a limit of 0 meant no limit.
        """
        command = ["prune"] if repack else ["prune", "--max-repack-size=1"]
        await self._when_unlocked(repository, lambda: self._long_command(repository, command))

    async def rebuild_index(self, repository: Repository) -> None:
        """Rebuild the index. The command's new name, `repair index`, exists only since 0.16."""
        await self._long_command(repository, ["rebuild-index"])

    async def check(
        self,
        repository: Repository,
        progress: Callable[[str], None] = lambda _: None,
        part: tuple[int, int] = (1, 1),
    ) -> None:
        """Read the data back. A check of one part first runs without the lock, which would stop other
        clusters' backups.

        If that check fails, it is repeated under the lock, because a concurrent prune may have caused the
        error.
        """
        command = ["check", "--read-data"]
        if part != (1, 1):
            command = ["check", f"--read-data-subset={part[0]}/{part[1]}"]
            with suppress(ResticError):
                return await self._long_command(repository, [*command, "--no-lock"], progress)
        return await self._when_unlocked(
            repository, lambda: self._long_command(repository, command, progress)
        )

    async def locks(self, repository: Repository) -> list[Lock]:
        """Return the locks that can be read."""
        found = []
        for key in await self._ids(repository, "locks"):
            with suppress(ResticError):  # released meanwhile
                command = ("cat", "lock", "--no-lock", "--json", "--", key)
                found.append(_decode(await self._output(repository, *command, limit=ANSWER_TIMEOUT), Lock))
        return list(dict.fromkeys(found))

    async def has_ended(self, lock: Lock) -> bool:
        """Return whether a process of this node made the lock, and has ended."""
        if not lock.node_id or lock.node_id != self._node_id:
            return False
        return not await asyncio.to_thread(is_running, lock)

    async def unlock(self, repository: Repository, lock: Lock) -> None:
        """Remove a process's locks.

        restic cannot remove a given lock. It removes the locks with its own host name whose process it does
        not find, so it runs under the lock's host name. It also runs in a new PID namespace, because it would
        send SIGHUP to any process that has the lock's PID by now.
        """
        await self._answer(
            repository, ["unlock"], limit=ANSWER_TIMEOUT, name=lock.hostname, wrapper=_NO_OTHER_PROCESSES
        )

    async def master_key(self, repository: Repository) -> bytes:
        """Return the repository's keys."""
        return await self._output(repository, "cat", "masterkey", "--no-lock", "--json", limit=ANSWER_TIMEOUT)

    async def change_password(self, repository: Repository, new: str) -> None:
        """Replace the key that the repository's password opens."""
        with ExitStack() as files:
            await self._locking(repository, "key", "passwd", f"--new-password-file={memory_file(files, new)}")

    async def copy(self, repository: Repository, snapshot: str, location: str) -> None:
        """Copy a snapshot. The flags are deprecated, but their successors exist only since 0.14."""
        with ExitStack() as files:
            target = f"--repo2={location}", f"--password-file2={memory_file(files, repository.password)}"
            await self._long_command(repository, ["copy", "--no-lock", *target, "--", snapshot])

    async def has_duplicates(self, repository: Repository) -> bool:
        """Return whether a blob is listed twice. A collision of hashes only causes a needless check."""
        seen: set[int] = set()
        try:
            async with (
                asyncio.timeout(STALL_TIMEOUT),
                self._run(repository, ("list", "blobs", "--no-lock"), background=True) as restic,
            ):
                while line := await read_line(restic.stdout):
                    if hash(line) in seen:
                        return True
                    seen.add(hash(line))
                await restic.finish()
        except TimeoutError:
            raise _stall_error(restic) from None
        return False

    @asynccontextmanager
    async def _run(
        self, repository: Repository, command: Sequence[str], *, name: str = "", **options: Any
    ) -> AsyncIterator[Process]:
        """Run restic, by default under a host name that no other process has."""
        name = name or process_name(self._node_id, secrets.token_hex(8))
        async with (
            built_in.reached(self._store, repository) as (served, failures),
            run(served, self._cache, command, name=name, **options) as restic,
        ):
            failures.append(restic.abort)
            with abort_if_refused(repository.location, restic.abort):
                yield restic

    async def _ids(self, repository: Repository, kind: str) -> list[str]:
        """Return the names of the repository's files of one kind. Unlike `snapshots`, it skips none."""
        output = await self._output(repository, "list", kind, "--no-lock", "--json", limit=LISTING_TIMEOUT)
        return re.findall(r"\b[0-9a-f]{64}\b", output.decode(errors="replace"))

    async def _long_command(
        self, repository: Repository, command: list[str], progress: Callable[[str], None] = lambda _: None
    ) -> None:
        """Run a command at low priority. Give up if its reports differ only in the elapsed time."""
        last = b""
        loop = asyncio.get_running_loop()
        async with self._run(repository, command, background=True) as restic:
            try:
                async with asyncio.timeout(STALL_TIMEOUT) as stall:
                    while line := await read_line(restic.stdout):
                        if (report := line.rpartition(b"]")[2]) != last:
                            last = report
                            stall.reschedule(loop.time() + STALL_TIMEOUT)
                        if found := _PACKS_READ.search(report):
                            progress(f"{found[1].decode()}%")
            except TimeoutError:
                raise _stall_error(restic) from None
            await restic.finish()

    async def _output(self, repository: Repository, *command: str, limit: float | None = None) -> bytes:
        return (await self._answer(repository, command, limit=limit))[0]

    async def _answer(
        self, repository: Repository, command: Sequence[str], *, limit: float | None = None, **options: Any
    ) -> tuple[bytes, str]:
        """Return a command's output, and its warnings or ""."""
        async with self._run(repository, command, **options) as restic:
            try:
                async with restic.idle_timeout(limit):
                    output = await restic.stdout.read()
                    await restic.finish()
            except TimeoutError:
                raise restic.error(f"the repository did not answer within {limit:.0f} seconds") from None
            return output, str(restic.error("restic gave no reason")) if restic.has_warned else ""

    async def _locking(self, repository: Repository, *command: str) -> bytes:
        return await self._when_unlocked(repository, lambda: self._output(repository, *command))

    async def _when_unlocked[T](self, repository: Repository, attempt: Callable[[], Awaitable[T]]) -> T:
        """Repeat `attempt` while the repository is locked, and remove stale locks between attempts.

        `restic unlock` runs under a new host name, so it removes locks only by their age.
        """
        for delay in LOCK_RETRY_DELAYS:
            with suppress(LockedError):
                return await attempt()
            await asyncio.sleep(delay)
            with suppress(ResticError):  # this node may not be allowed to remove locks
                await self._output(repository, "unlock", limit=ANSWER_TIMEOUT)
                for lock in await self.locks(repository):
                    if await self.has_ended(lock):
                        await self.unlock(repository, lock)
        return await attempt()


class _Replayable:
    """A stream whose beginning can be written again."""

    def __init__(self, chunks: AsyncIterator[bytes]) -> None:
        self._chunks = chunks
        self._size = 0
        self._beginning: list[bytes] = []
        self._reading = False
        """Whether a chunk is awaited. If that is cancelled, the stream ends early without an error."""

    async def write_to(self, pipe: asyncio.StreamWriter) -> None:
        """Write the whole stream and close the pipe. Returns early if the reader has gone."""
        if self._size > MAX_REPLAYED_BYTES or self._reading:
            raise ResticError("the repository was locked during the backup: try again")
        if self._beginning and not await _write(pipe, b"".join(self._beginning)):
            return
        while (data := await self._next()) is not None:
            self._size += len(data)
            if self._size <= MAX_REPLAYED_BYTES:
                self._beginning.append(data)
            if not await _write(pipe, data):
                return
        pipe.close()

    async def _next(self) -> bytes | None:
        self._reading = True
        data = await anext(self._chunks, None)
        self._reading = False
        return data


async def _write(pipe: asyncio.StreamWriter, data: bytes) -> bool:
    if not pipe.is_closing():
        with suppress(ConnectionError):
            pipe.write(data)
            await pipe.drain()
            return True
    return False
