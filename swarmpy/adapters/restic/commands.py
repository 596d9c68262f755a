"""`ResticCommands`: restic's command lines and output, as far as all versions from 0.12 share them."""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from swarmpy.adapters.restic.process import LockedError, Process, read_line, run
from swarmpy.model.objects import Repository
from swarmpy.model.snapshots import TAG, ResticSnapshot
from swarmpy.model.specs import SECOND
from swarmpy.ports import MAX_CHUNK_BYTES
from swarmpy.ports.restic import ResticError, Saved

T = TypeVar("T")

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
_PACKS_READ = re.compile(rb"(\d+)\.\d+% +\d+ / \d+ packs")
_REMOTE_FILE_SYSTEM = re.compile(r"nfs4?|cifs|smb3|ceph|lustre|fuse\.(sshfs|rclone|s3fs|glusterfs|ceph-fuse)")


class _Listed(msgspec.Struct):
    id: str
    time: datetime
    hostname: str = ""
    tags: list[str] | None = None


class _Group(msgspec.Struct):
    remove: list[_Listed] | None = None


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
        return msgspec.json.decode(output, type=kind)
    except msgspec.MsgspecError as error:
        raise ResticError(f"cannot understand restic's output: {error}") from None


def _file_system(path: str) -> str:
    """Return the type of the file system on which `path` is or would be created, or "". This blocks."""
    target = next(one for one in (Path(path), *Path(path).parents) if os.path.exists(one))
    command = ("findmnt", "--noheadings", "--output=FSTYPE", f"--target={target}")
    with suppress(OSError, subprocess.SubprocessError, IndexError):
        return subprocess.check_output(command, text=True, timeout=ANSWER_TIMEOUT).split()[-1]  # the topmost
    return ""


def _backup_command(host: str, tags: Sequence[str]) -> list[str]:
    return ["backup", "--json", f"--host={host}", *(f"--tag={tag}" for tag in tags)]


def _stall_error(restic: Process) -> ResticError:
    return restic.error(f"restic made no progress for {STALL_TIMEOUT / 60:.0f} minutes")


async def _follow_backup(
    restic: Process, progress: Callable[[int], None] | None = None, *, live: bool = False
) -> Saved:
    """Read the reports of a backup until it ends."""
    summary, done, loop = None, (0, 0), asyncio.get_running_loop()
    try:
        async with asyncio.timeout(STALL_TIMEOUT) as stall:
            while line := await read_line(restic.stdout):
                try:
                    report = msgspec.json.decode(line[max(line.find(b"{"), 0) :], type=_Report)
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

    def __init__(self, cache: Path) -> None:
        self._cache = cache

    async def init(self, repository: Repository) -> None:
        """Create the repository. A path's parent must exist, since it is usually a mount point."""
        parent = Path(repository.location).parent
        if parent.is_absolute() and not await asyncio.to_thread(os.path.isdir, parent):
            raise ResticError(f"{parent} does not exist: mount the storage there, on every node")
        await self._output(repository, "init", limit=ANSWER_TIMEOUT)

    async def is_local(self, repository: Repository) -> bool:
        """Return whether the location is a path on anything but a network file system."""
        if not repository.location.startswith("/"):
            return False
        return not _REMOTE_FILE_SYSTEM.fullmatch(await asyncio.to_thread(_file_system, repository.location))

    async def identify(self, repository: Repository) -> str:
        """Return the repository's ID."""
        output = await self._output(repository, "cat", "config", "--no-lock", "--json", limit=ANSWER_TIMEOUT)
        return str(_decode(output, _Config).id)

    async def snapshots(self, repository: Repository, host: str = "") -> list[ResticSnapshot]:
        """List swarmpy's snapshots, oldest first."""
        command = ("snapshots", "--no-lock", "--json", f"--tag={TAG}", *([f"--host={host}"] if host else []))
        listed = _decode(
            await self._output(repository, *command, limit=LISTING_TIMEOUT), list[_Listed] | None
        )
        found = (
            ResticSnapshot(
                id=item.id,
                time=round(item.time.timestamp() * 1e6) * 1000,
                host=item.hostname,
                tags=tuple(item.tags or ()),
            )
            for item in listed or ()
        )
        return sorted(found, key=lambda item: (item.time, item.id))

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
        """Store DIRECTORY/ENTRY. restic never chooses the parent: its choice may be of a failed attempt."""
        command = (*_backup_command(host, tags), f"--parent={parent}" if parent else "--force", "--", entry)
        untrusted = f"{directory}/{entry}" if live else ""

        async def attempt() -> Saved:
            async with run(
                repository, self._cache, command, directory=directory, background=True, untrusted=untrusted
            ) as restic:
                return await _follow_backup(restic, progress, live=live)

        return await self._when_unlocked(repository, attempt)

    async def backup_stream(
        self,
        repository: Repository,
        name: str,
        chunks: AsyncIterator[bytes],
        *,
        host: str,
        tags: Sequence[str],
        time: int = 0,
    ) -> Saved:
        """Store `chunks` as one file."""
        command = [*_backup_command(host, tags), "--force", "--stdin", f"--stdin-filename={name}"]
        if time:
            command.append(f"--time={datetime.fromtimestamp(time // SECOND, UTC):%Y-%m-%d %H:%M:%S}")
        source = _Replayable(chunks)

        async def attempt() -> Saved:
            async with run(repository, self._cache, command) as restic:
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

    async def dump(self, repository: Repository, snapshot: str, path: str) -> AsyncGenerator[bytes, None]:
        """Yield a file of a snapshot."""
        async with run(
            repository, self._cache, ("dump", "--no-lock", "--quiet", "--", snapshot, path)
        ) as restic:
            while data := await restic.stdout.read(MAX_CHUNK_BYTES):
                yield data
            await restic.finish()

    async def restore(self, repository: Repository, snapshot: str, target: str) -> None:
        """Write a snapshot's files into `target`. It takes no lock, so it needs no write access."""
        await self._output(
            repository, "restore", "--no-lock", "--quiet", f"--target={target}", "--", snapshot
        )

    async def expired(
        self, repository: Repository, policy: Mapping[str, int], *, host: str, tag: str
    ) -> list[str]:
        """Return the snapshots that the policy does not keep."""
        output = await self._locking(
            repository, "forget", "--dry-run", "--no-lock", "--json", "--group-by=host", f"--host={host}",
            f"--tag={TAG},{tag}", *(f"--keep-{rule}={count}" for rule, count in policy.items()),
        )  # fmt: skip
        groups = _decode(output.strip() or b"null", list[_Group] | None)
        return [item.id for group in groups or () for item in group.remove or ()]

    async def forget(self, repository: Repository, snapshots: Sequence[str]) -> None:
        """Remove snapshots."""
        for start in range(0, len(snapshots), FORGET_BATCH):
            await self._locking(
                repository, "forget", "--quiet", "--", *snapshots[start : start + FORGET_BATCH]
            )

    async def prune(self, repository: Repository) -> None:
        """Remove unused data."""
        await self._when_unlocked(repository, lambda: self._long_command(repository, ["prune"]))

    async def check(self, repository: Repository, progress: Callable[[str], None] = lambda _: None) -> None:
        """Read all data back."""
        command = ["check", "--read-data"]
        await self._when_unlocked(repository, lambda: self._long_command(repository, command, progress))

    async def _long_command(
        self, repository: Repository, command: list[str], progress: Callable[[str], None] = lambda _: None
    ) -> None:
        """Run a command at low priority. Give up if its reports differ only in the elapsed time."""
        last, loop = b"", asyncio.get_running_loop()
        async with run(repository, self._cache, command, background=True) as restic:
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
        async with run(repository, self._cache, command) as restic:
            try:
                async with asyncio.timeout(limit):
                    output = await restic.stdout.read()
                    await restic.finish()
            except TimeoutError:
                raise restic.error(f"the repository did not answer within {limit:.0f} seconds") from None
            return output

    async def _locking(self, repository: Repository, *command: str) -> bytes:
        return await self._when_unlocked(repository, lambda: self._output(repository, *command))

    async def _when_unlocked(self, repository: Repository, attempt: Callable[[], Awaitable[T]]) -> T:
        """Repeat `attempt` while the repository is locked. `unlock` removes only stale locks."""
        for delay in LOCK_RETRY_DELAYS:
            with suppress(LockedError):
                return await attempt()
            await asyncio.sleep(delay)
            await self._output(repository, "unlock", limit=ANSWER_TIMEOUT)
        return await attempt()


class _Replayable:
    """A stream whose beginning can be written again."""

    def __init__(self, chunks: AsyncIterator[bytes]) -> None:
        self._chunks, self._size = chunks, 0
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
