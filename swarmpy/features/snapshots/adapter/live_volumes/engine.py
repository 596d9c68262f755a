"""`EngineLiveVolumes`: the `LiveVolumes` port, on the Engine's API and the scripts passes.py and freezer.py.

A volume's copy is in the Engine's directory for that volume, beside `_data`. No container sees it there, and
the Engine deletes it with the volume.
"""

import asyncio
import errno
import fcntl
import json
import logging
import os
import re
import shutil
import signal
import sys
import time
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, suppress
from pathlib import Path

import msgspec

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.adapters.linux import children
from swarmpy.adapters.volumes import copies, files
from swarmpy.adapters.volumes.engine import volume_errors
from swarmpy.features.snapshots.adapter.live_volumes import FROZEN_FILE, freezer, mirror, passes
from swarmpy.features.snapshots.adapter.live_volumes.binds import HostBinds, overwrite
from swarmpy.features.snapshots.adapter.scripts import script
from swarmpy.features.snapshots.port.live_volumes import (
    CopyLocks,
    DisturbedError,
    Freeze,
    FreezeTimeoutError,
    NoRoomError,
    Writer,
)
from swarmpy.model import storage
from swarmpy.model.snapshots import DATA_DIRECTORY, is_path
from swarmpy.model.streams.snapshots import CopyRecord
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.ports import EngineError, VolumeError

logger = logging.getLogger(__name__)

SERVICE_LABEL = "com.docker.swarm.service.id"
EXEC_POLL_INTERVAL = 0.2
ROOM_POLL_INTERVAL = 0.1
UPLOAD_RESERVE = 8
"""The percentage of the disk that must stay free while a held copy is uploaded.

With only 5% free, the copy would be removed.
"""
SAVE_TIMEOUT = 3.0
"""Seconds in which an interrupted pass stores how far it has got."""
SMALL_VOLUME = 200
"""The number of files and folders below which the daemon itself takes a volume's fingerprint."""
MAX_OUTPUT_BYTES = 300
"""How much of the end of a failed command's error output is reported."""
_FRAME_HEADER = re.compile(rb"[\x01\x02]\0\0\0.{4}", re.DOTALL)
_PYTHON = (sys.executable, "-I", "-S")
_INSTEAD = "or give its service a --snapshot-command, which needs neither a copy nor a freeze"

Process = asyncio.subprocess.Process


async def _start(priority: children.Priority, *command: str | Path) -> Process:
    pipe = asyncio.subprocess.PIPE
    try:
        return await children.start(priority, *command, stdin=pipe, stdout=pipe, stderr=pipe)
    except OSError as error:
        raise VolumeError(f"cannot start a process: {error}") from error


async def _finish(process: Process) -> tuple[bytes, bytes]:
    """Close the process's input, wait for its exit, and return the rest of its output and its errors."""
    assert process.stdin is not None
    assert process.stdout is not None
    assert process.stderr is not None
    process.stdin.close()
    output, errors, _ = await asyncio.gather(process.stdout.read(), process.stderr.read(), process.wait())
    return output, errors


@asynccontextmanager
async def _mirror(*arguments: str | Path, urgent: bool = False) -> AsyncIterator[Process]:
    """Run passes.py, at low priority unless containers will be waiting for it."""
    priority = children.URGENT if urgent else children.BACKGROUND
    prefix = children.ends_with_daemon("KILL" if urgent else "INT")
    process = await _start(priority, *prefix, *script(passes), *arguments)
    try:
        yield process
    finally:
        try:
            if process.returncode is None and not urgent:
                with suppress(ProcessLookupError, TimeoutError):
                    process.send_signal(signal.SIGINT)
                    await asyncio.wait_for(process.wait(), SAVE_TIMEOUT)
        finally:
            if process.returncode is None:
                with suppress(ProcessLookupError):
                    process.kill()
            await _finish(process)


async def _result(process: Process) -> str:
    """Wait for passes.py, and return the rest of its output."""
    output, errors = await _finish(process)
    if process.returncode == passes.CHANGED:
        raise DisturbedError("a process outside its containers is writing to it")
    if process.returncode:
        reason = errors.decode(errors="replace").strip().rpartition("\n")[2] or "it was interrupted"
        raise _copy_error(reason)
    return output.decode().strip()


def _copy_error(reason: str) -> VolumeError:
    text = f"cannot make a local copy of the volume: {reason}"
    return NoRoomError(f"{text}; free some, {_INSTEAD}") if "space" in reason else VolumeError(text)


async def _read_line(process: Process) -> bytes:
    assert process.stdout is not None
    return (await process.stdout.readline()).strip()


def _write_line(process: Process) -> None:
    assert process.stdin is not None
    if not process.stdin.is_closing():
        process.stdin.write(b"\n")


class _Freeze:
    """Implements `Freeze` with a waiting passes.py."""

    def __init__(
        self, owner: EngineLiveVolumes, copier: Process, containers: list[str], limit: float
    ) -> None:
        self._owner = owner
        self._copier = copier
        self._containers = containers
        self._limit = limit
        self._freezer: Process | None = None
        self._began = 0.0

    async def begin(self) -> None:
        self._began = asyncio.get_running_loop().time()
        if not self._containers:
            return
        try:
            await asyncio.to_thread(self._owner.record.write_text, " ".join(self._containers))
        except OSError as error:
            raise VolumeError(f"cannot write {self._owner.record}: {error.strerror}") from error
        arguments = self._owner.socket, str(self._limit), *self._containers
        self._freezer = await _start(children.ESSENTIAL, *_PYTHON, freezer.__file__, *arguments)
        try:
            async with asyncio.timeout_at(self._began + self._limit):
                answer = await _read_line(self._freezer)
        except TimeoutError:
            answer = b""
        if answer != b"frozen":
            raise DisturbedError("one of its containers could not be paused in time")

    async def copy(self) -> None:
        _write_line(self._copier)
        try:
            async with asyncio.timeout_at(self._began + self._limit):
                done = await _read_line(self._copier)
        except TimeoutError:
            raise self._timeout_error() from None
        if not done:
            await _result(self._copier)

    async def end(self) -> float:
        if self._freezer is None:
            return 0.0
        seconds, _ = await _finish(self._freezer)
        if status := self._freezer.returncode:
            raise (
                self._timeout_error()
                if status == freezer.TIMED_OUT
                else DisturbedError("the freeze broke off")
            )
        return float(seconds)

    async def close(self) -> None:
        """End the freeze, also if the freezer was killed."""
        if self._freezer is not None:
            await _finish(self._freezer)
            if self._freezer.returncode in (0, freezer.TIMED_OUT, freezer.NOT_PAUSED):
                self._owner.record.unlink(missing_ok=True)
        await self._owner.thaw_abandoned()

    def _timeout_error(self) -> VolumeError:
        return FreezeTimeoutError(
            f"the last changes were not copied within the freeze's limit of {self._limit:g}s: raise it with "
            f"'swarmpy snapshot configure --freeze-timeout', {_INSTEAD}"
        )


class EngineLiveVolumes:
    """Implements `LiveVolumes` for the Engine at `socket`, which `client` is connected to."""

    def __init__(self, client: DockerClient, socket: str, state_dir: Path) -> None:
        self._client = client
        self.socket = socket
        self.binds = HostBinds(client, state_dir)
        self.locks = CopyLocks()
        self.record = state_dir / FROZEN_FILE
        self._sizes: dict[str, int] = {}
        """The most bytes that each volume's copy has had."""

    def cpu_time(self) -> float:
        """Return the CPU seconds of the daemon's ended children."""
        return os.times().children_user + os.times().children_system

    async def writers(self, names: Collection[str]) -> list[Writer]:
        """Return the running containers that mount any of the volumes read-write."""
        found = []
        paths = list(filter(is_path, names))
        filters = json.dumps({} if paths else {"volume": sorted(names)})
        for item in await self._client.request("GET", "/containers/json", query={"filters": filters}):
            mounts = [one for one in item.get("Mounts") or () if one.get("RW")]
            sources = [one["Source"] for one in mounts if one.get("Type") == "bind"]
            written = frozenset(one.get("Name", "") for one in mounts)
            written |= {path for path in paths if storage.reaches(sources, path)}
            if written.isdisjoint(names):
                continue
            try:
                details = await self._client.request("GET", f"/containers/{item['Id']}/json")
            except EngineError as error:
                if error.missing:
                    continue
                raise
            state = details["State"]
            service = (item.get("Labels") or {}).get(SERVICE_LABEL, "")
            name = details["Name"].lstrip("/")
            found.append(Writer(item["Id"], name, service, written, state["StartedAt"], state["Paused"]))
        return sorted(found, key=lambda writer: writer.id)

    async def run_command(self, writer: Writer, command: str) -> None:
        """Run a command with /bin/sh. The Engine cannot stop one, so an interrupted snapshot leaves it
        running.
        """
        path = f"/containers/{writer.id}"
        arguments = ["-c", command]
        for key in (await self._client.request("GET", f"{path}/json")).get("ExecIDs") or ():
            with suppress(EngineError):  # it has ended
                await self._exit_code(key, arguments)
        body = {"Cmd": ["/bin/sh", *arguments], "AttachStderr": True}
        key = (await self._client.request("POST", f"{path}/exec", body=body))["Id"]
        output = b""
        async with self._client.stream("POST", f"/exec/{key}/start", body={}) as response:
            async for data in response.content.iter_any():
                output = _FRAME_HEADER.sub(b"", output + data)[-MAX_OUTPUT_BYTES:]
        if status := await self._exit_code(key, arguments):
            text = " ".join(output.decode(errors="replace").split())
            logger.warning(
                "snapshot command failed: container=%s status=%s output=%r", writer.name, status, text
            )
            raise VolumeError(
                f"the snapshot command in {writer.name} exited with status {status}: see its error output in "
                "that node's daemon log"
            )

    async def _exit_code(self, key: str, arguments: list[str]) -> int:
        """Wait until an exec instance has ended, if it has these arguments."""
        while True:
            found = await self._client.request("GET", f"/exec/{key}/json")
            if not found["Running"] or found["ProcessConfig"].get("arguments") != arguments:
                return -1 if found["ExitCode"] is None else int(found["ExitCode"])
            await asyncio.sleep(EXEC_POLL_INTERVAL)

    async def fingerprint(self, volume: LocalVolume, quiet: float) -> str:
        """Return a hash of the signatures of the volume's files, or "".

        A small volume is read in a thread, because starting a process would take a hundred times as long.
        Storage outside the Engine's directory is always read by a process, because a thread that waits for a
        dead file server would never return.
        """
        if volume.on_disk and not (is_path(volume.name) or storage.bound_path(volume.options)):
            source = Path(volume.mountpoint)
            with suppress(mirror.TooManyFilesError, OSError):  # the process reports an error
                return await asyncio.to_thread(mirror.fingerprint, source, quiet, SMALL_VOLUME)
        async with _mirror("fingerprint", volume.mountpoint, str(quiet)) as process:
            try:
                return await _result(process)
            except DisturbedError:
                return ""

    async def has_copy(self, volume: LocalVolume) -> bool:
        """Return whether the volume has a copy."""
        return await asyncio.to_thread(os.path.isdir, self.directory(volume, copy=True))

    def directory(self, volume: LocalVolume, *, copy: bool) -> str:
        """Return the Engine's directory for the volume, or that of the copy."""
        parent = Path(volume.mountpoint).parent
        return str(
            copies.path_in(self.binds.homes.get(volume.name, parent), volume.aside) if copy else parent
        )

    @asynccontextmanager
    async def reserving(self, volumes: Sequence[LocalVolume]) -> AsyncIterator[None]:
        """Lock the copies, and watch the disk."""
        with ExitStack() as stack:
            await self._lock(stack, volumes)
            try:
                async with asyncio.timeout(None) as block:
                    stack.callback(asyncio.create_task(self._watch_room(volumes, block)).cancel)
                    yield
            except TimeoutError:
                if not block.expired():
                    raise
                for volume in volumes:
                    if await self.read_record(volume) is None:
                        await self.remove_copy(volume)
                raise _copy_error("the disk ran short of space") from None

    async def _lock(self, stack: ExitStack, volumes: Sequence[LocalVolume]) -> None:
        for volume in volumes:
            with volume_errors(f"lock the copy of volume {volume.name}"):
                descriptor = stack.enter_context(copies.lock_file(self._copy(volume)))
                await asyncio.to_thread(fcntl.flock, descriptor, fcntl.LOCK_SH)

    @asynccontextmanager
    async def uploading(self, volume: LocalVolume) -> AsyncIterator[None]:
        """Lock the copy, and interrupt the block with VolumeError if the disk runs short of space.

        That happens when the free space is below both `UPLOAD_RESERVE` and half of what was free at the
        start.
        """

        async def watch() -> None:
            with suppress(OSError):  # the volume was removed
                reserve = min(first.total * UPLOAD_RESERVE // 100, first.free // 2)
                free = first.free
                while free >= reserve:
                    await asyncio.sleep(ROOM_POLL_INTERVAL)
                    free = (await asyncio.to_thread(shutil.disk_usage, directory)).free
                block.reschedule(0)

        directory = self._copy(volume).parent
        with volume_errors("measure the disk"):
            first = await asyncio.to_thread(shutil.disk_usage, directory)
        with ExitStack() as stack:
            await self._lock(stack, [volume])
            try:
                async with asyncio.timeout(None) as block:
                    stack.callback(asyncio.create_task(watch()).cancel)
                    yield
            except TimeoutError:
                if not block.expired():
                    raise
                raise VolumeError(
                    "its node's disk ran short of space during the upload: free some, add a node, or "
                    "configure a repository"
                ) from None

    async def _watch_room(self, volumes: Sequence[LocalVolume], block: asyncio.Timeout) -> None:
        """Interrupt the block once the copy of one of the volumes leaves too little free space on
        its disk.
        """
        while True:
            await asyncio.sleep(ROOM_POLL_INTERVAL)
            for volume in volumes:
                is_own = volume.name in self._sizes and await self.read_record(volume) is None
                if is_own and await self.has_copy(volume):
                    try:
                        await asyncio.to_thread(self._make_room, volume, 0, self._sizes[volume.name])
                    except OSError:
                        block.reschedule(0)
                        return

    def _make_room(self, volume: LocalVolume, size: int, written: int) -> None:
        """Remove unused copies to free the space that `mirror.check_room` requires, and then run that check.

        This blocks, and raises OSError.
        """
        directory = self._copy(volume).parent
        copies.free_space(directory.parent, mirror.needed_space(directory, size, written))
        mirror.check_room(directory, size, written)

    async def update_copy(self, volume: LocalVolume, progress: Callable[[int], None]) -> None:
        """Make one pass. A copy that fails is removed, since it may have filled the disk."""
        try:
            if not await self.has_copy(volume):
                size = self._sizes[volume.name] = await files.disk_usage(Path(volume.mountpoint))
                await asyncio.to_thread(self._make_room, volume, size, 0)
            async with _mirror("update", *self._paths([volume])) as process:
                while (line := await _read_line(process)).isdigit():
                    self._sizes[volume.name] = max(self._sizes.get(volume.name, 0), int(line))
                    progress(int(line))
                await _result(process)
        except OSError as error:
            raise _copy_error(str(error.strerror)) from error
        except VolumeError:
            await self.remove_copy(volume)
            raise

    @asynccontextmanager
    async def revisiting(self, volume: LocalVolume) -> AsyncIterator[None]:
        """After the block, give a new ctime to the files that may have changed during it.

        restic skips a file whose timestamps are unchanged. A write leaves the timestamps unchanged if it
        closely follows another write, or goes to a mapped page that is already dirty.
        """
        since = time.time()
        await asyncio.sleep(mirror.SETTLE_TIME)
        await files.flush(Path(volume.mountpoint))
        yield
        async with _mirror("touch", volume.mountpoint, str(since)) as process:
            await _result(process)

    @asynccontextmanager
    async def freeze(
        self, volumes: Sequence[LocalVolume], writers: Sequence[Writer], limit: float
    ) -> AsyncIterator[Freeze]:
        """Prepare a freeze. The last pass's process starts now, so that paused writers do not wait for it."""
        async with AsyncExitStack() as stack:
            copier = await stack.enter_async_context(_mirror("finish", *self._paths(volumes), urgent=True))
            if not await _read_line(copier):
                await _result(copier)
            freeze = _Freeze(self, copier, [writer.id for writer in writers if not writer.paused], limit)
            try:
                yield freeze
            finally:
                await freeze.close()
            await _result(copier)

    async def remove_copy(self, volume: LocalVolume) -> None:
        """Remove the volume's copy."""
        try:
            await asyncio.to_thread(shutil.rmtree, self.directory(volume, copy=True))
        except OSError as error:
            if error.errno != errno.ENOENT:
                raise VolumeError(
                    f"cannot remove the copy of volume {volume.name}: {error.strerror}"
                ) from error

    def _copy(self, volume: LocalVolume) -> Path:
        return Path(self.directory(volume, copy=True))

    async def read_record(self, volume: LocalVolume) -> CopyRecord | None:
        """Return the record of the volume's copy."""
        with volume_errors(f"read the record of the copy of volume {volume.name}"):
            return await asyncio.to_thread(copies.read_record, self._copy(volume))

    async def write_record(self, volume: LocalVolume, record: CopyRecord) -> None:
        """Flush what has been copied, and replace the record."""
        copy = self._copy(volume)
        if record.state in ("copying", "complete"):
            await files.flush(copy.parent)
        with volume_errors(f"record the copy of volume {volume.name}"):
            content = msgspec.json.encode(record)
            await asyncio.to_thread(files.write_durably, copies.record_path(copy), content)

    async def forget_record(self, volume: LocalVolume) -> None:
        """Delete the record durably, so that no crash can bring it back for a copy that has changed since."""
        path = copies.record_path(self._copy(volume))
        with volume_errors(f"delete the record of the copy of volume {volume.name}"):
            path.unlink(missing_ok=True)
            await asyncio.to_thread(files.sync_directory, path.parent)

    async def set_aside(self, volume: LocalVolume, number: int) -> None:
        """Rename the copy and its record to `number`.

        The record is renamed first, so that no crash leaves a record that describes other files.
        """
        copy = self._copy(volume)
        aside = copies.path_in(copy.parent, number)
        with volume_errors(f"set the copy of volume {volume.name} aside"):
            copies.record_path(copy).rename(copies.record_path(aside))
            copy.rename(aside)
            await asyncio.to_thread(files.sync_directory, copy.parent)

    async def asides(self, volume: LocalVolume) -> list[int]:
        """Return the numbers of the volume's copies that were set aside."""
        with volume_errors(f"list the copies of volume {volume.name}"):
            return await asyncio.to_thread(copies.asides, self._copy(volume).parent)

    async def write_back(self, volume: LocalVolume) -> None:
        """Mirror the copy onto the volume, or onto the host folder that has its files."""
        source = str(self._copy(volume) / DATA_DIRECTORY)
        folder = volume.name if is_path(volume.name) else storage.bound_path(volume.options)
        real = await asyncio.to_thread(os.path.realpath, folder or volume.mountpoint)
        if folder and real != folder:  # the link may have been changed since the copy was made
            raise VolumeError(f"{folder} leads to {real}, so it can go back only once its snapshot is stored")
        await overwrite(real, source)

    async def thaw_abandoned(self) -> None:
        """Unpause the containers of a freeze whose freezer was killed, retrying until the Engine answers."""
        with suppress(FileNotFoundError):
            for container in (await asyncio.to_thread(self.record.read_text)).split():
                await _finish(
                    await _start(
                        children.ESSENTIAL, *_PYTHON, freezer.__file__, self.socket, "thaw", container
                    )
                )
                logger.warning("container thawed after an interrupted snapshot: container=%s", container)
            self.record.unlink()

    def _paths(self, volumes: Sequence[LocalVolume]) -> list[str]:
        pairs = ((one.mountpoint, f"{self.directory(one, copy=True)}/{DATA_DIRECTORY}") for one in volumes)
        return [path for pair in pairs for path in pair]
