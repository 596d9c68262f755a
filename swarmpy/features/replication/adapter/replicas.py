"""`DrbdReplicas`: the port's operations, from DRBD resources, their file systems and the Engine's volumes."""

import asyncio
import logging
import os
import time
from collections.abc import Mapping
from contextlib import AbstractContextManager
from pathlib import Path

from msgspec import structs

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.features.replication.adapter import (
    drbd,
    engine,
    filesystem,
    firewall,
    module,
    processes,
    programs,
    space,
    write_cache,
)
from swarmpy.features.replication.adapter.filesystem import FileSystem
from swarmpy.features.replication.adapter.flushers import Flushers
from swarmpy.features.replication.adapter.programs import errors
from swarmpy.features.replication.adapter.resources import Firewall, Resources, settled
from swarmpy.features.replication.port import ReplicaError
from swarmpy.model.drbd import Device, DiskState, Link
from swarmpy.ports import NetworkError, VolumeError

logger = logging.getLogger(__name__)

_FIREWALL_INTERVAL = 10.0
_EXIT_TIME = 20.0
"""Seconds that killed processes get to release the file system."""


class DrbdReplicas:
    """Implements `Replicas`. Adapters with different names can share a kernel."""

    def __init__(
        self,
        client: DockerClient,
        state_dir: Path,
        *,
        name: str = module.NAME,
        protect: Firewall = firewall.ensure,
    ) -> None:
        self._engine = engine.EngineDirectories(client)
        self._resources = Resources(state_dir, name, protect)
        self._next_firewall_check = 0.0
        self._replacing = asyncio.Lock()
        self._replaced_id = ""
        """The copy whose files are being replaced. It counts as mounted, though that briefly unbinds it."""
        self._flushers = Flushers()
        self._marks = write_cache.Marks()
        self._has_plain: dict[str, bool] = {}
        """By copy ID, whether plain data is set aside. Listing it each time would block on a hung disk."""

    async def observe(self) -> dict[str, Device]:
        """Return all copies. This also records failed disks, repairs settings, and resumes flushing."""
        resources = self._resources
        resources.events.changed.clear()
        if resources.runtimes.values:
            resources.events.start()
            await self._check_firewall()
        with errors("read the state of DRBD"):
            minors = drbd.read()
            found = {
                copy_id: self._with_files(resources.device(copy_id, minors))
                for copy_id in resources.records.values
            }
        for device in found.values():
            if device.mounted:
                self._flushers.start(self._files(device.id).root)
        synchronous = {one.minor for one in resources.runtimes.values.values() if one.synchronous}
        await self._marks.restore({minor: minors[minor] for minor in synchronous & minors.keys()})
        await resources.save_failures()
        return found

    async def _check_firewall(self) -> None:
        if time.monotonic() >= self._next_firewall_check:
            self._next_firewall_check = time.monotonic() + _FIREWALL_INTERVAL
            try:
                await self._resources.protect()
            except (NetworkError, OSError) as error:
                logger.warning("cannot repair the firewall of replicated volumes: error=%s", error)

    def _with_files(self, device: Device) -> Device:
        directory = self._directory(device.id)
        if directory is None:
            return device
        if device.id not in self._has_plain:
            self._has_plain[device.id] = bool(engine.set_aside(directory))
        device = structs.replace(device, has_plain=self._has_plain[device.id])
        if device.primary and device.id == self._replaced_id:
            directory = self._files(device.id).root
        if not device.primary or not self._files(device.id).is_at(directory):
            return device
        usage = os.statvfs(directory)
        return structs.replace(
            device,
            mounted=True,
            size=self._resources.runtimes.values[device.id].size,
            used=(usage.f_blocks - usage.f_bfree) * usage.f_frsize,
            available=usage.f_bavail * usage.f_frsize,
            damaged=self._files(device.id).error_count() > 0,
        )

    async def changed(self) -> None:
        """Return at DRBD's next event, or at once if there was one since the last `observe` began."""
        await self._resources.events.changed.wait()

    async def create(self, copy_id: str, volume: str, size: int) -> None:
        """Reserve space for a new copy, or more for an existing one."""
        with errors(f"reserve {size >> 20:,} MiB for volume {volume}"):
            await self._resources.create(copy_id, volume, size, await self._engine.root() / space.STORAGE)

    async def attach(self, copy_id: str) -> None:
        """Attach a diskless copy."""
        with self._errors("attach", copy_id):
            await self._resources.attach(copy_id)

    async def connect(self, copy_id: str, link: Link, *, discard: bool = False) -> None:
        """Open the port to the peer, and start connecting."""
        with self._errors("connect", copy_id):
            await self._resources.connect(copy_id, link, discard=discard)

    async def disconnect(self, copy_id: str) -> None:
        """Become standalone."""
        with self._errors("disconnect", copy_id):
            await self._resources.disconnect(copy_id)

    async def initialize(self, copy_id: str) -> None:
        """Skip the first resync of two zeroed copies."""
        with self._errors("initialize", copy_id):
            device = self._resources.device(copy_id)
            if device.in_sync:
                return
            if not (device.connected and device.disk is device.peer_disk is DiskState.INCONSISTENT):
                raise ReplicaError("only two new copies that are connected can be initialized")
            await self._resources.command(copy_id, "new-current-uuid", "--clear-bitmap")
            if not await settled(lambda: self._resources.device(copy_id).in_sync):
                raise ReplicaError("one of the copies is not new")

    async def promote(self, copy_id: str, *, alone: bool = False, force: bool = False) -> None:
        """Become primary. DRBD's own --force would also accept an inconsistent disk."""
        with self._errors("promote", copy_id):
            device = self._resources.device(copy_id)
            if device.primary:
                return
            if reason := device.refusal(alone=alone, force=force):
                raise ReplicaError(reason)
            forced = (alone or force) and not device.in_sync
            if forced:  # so that no resync can make the disk inconsistent after the check
                await self._resources.disconnect(copy_id)
                if reason := self._resources.device(copy_id).refusal(alone=alone, force=force):
                    raise ReplicaError(reason)
            await self._resources.command(copy_id, "primary", *(["--force"] if forced else []))
            if device.failed:
                self._resources.record(copy_id).failed = False
                await self._resources.save(copy_id)

    async def resume(self, copy_id: str) -> None:
        """Confirm the frozen writes, and go on alone."""
        with self._errors("resume", copy_id):
            device = self._resources.device(copy_id)
            if not device.frozen:
                return
            if device.link is not None or device.disk is not DiskState.UP_TO_DATE:
                raise ReplicaError("only a standalone primary with a working disk can go on alone")
            await self._resources.command(copy_id, "resume-io")

    async def demote(self, copy_id: str) -> None:
        """Unmount and become secondary."""
        with self._errors("demote", copy_id):
            if self._resources.device(copy_id).primary:
                await self._require_idle(copy_id)
                await self._unmount(copy_id)
                await self._resources.become_secondary(copy_id)

    async def abandon(self, copy_id: str) -> None:
        """Kill the volume's users, and only then fail their I/O: `resume-io` may report it as written."""
        resources = self._resources
        with self._errors("give up", copy_id):
            if resources.device(copy_id).primary:
                users = (self._files(copy_id).number, self._mount_points(copy_id))
                await asyncio.to_thread(processes.kill_users, *users)
                await resources.disconnect(copy_id)
                await resources.detach(copy_id)
                await asyncio.to_thread(processes.kill_users, *users)
                await resources.command(copy_id, "resume-io")
                deadline = time.monotonic() + _EXIT_TIME
                while await asyncio.to_thread(processes.users, *users) and time.monotonic() < deadline:
                    await asyncio.to_thread(processes.kill_users, *users)
                await self._unmount(copy_id)
                await resources.become_secondary(copy_id)
            await resources.down(copy_id)

    async def format(self, copy_id: str) -> None:
        """Make an empty file system, unless there is one."""
        with self._errors("format", copy_id):
            files = self._primary_files(copy_id)
            await files.format()
            await files.open()

    async def mount(self, copy_id: str, labels: Mapping[str, str]) -> None:
        """Bind the replicated files onto the directory of the Engine's volume."""
        with self._errors("mount", copy_id):
            async with self._replacing:
                files = self._primary_files(copy_id)
                record = self._resources.record(copy_id)
                if self._is_mounted(copy_id):
                    return
                self._set_size(copy_id, await files.open())
                directory = await self._engine.create(record.volume, labels)
                if not record.directory and await self._engine.in_use(record.volume):
                    raise ReplicaError("a container runs on the plain volume: stop it first")
                if (record.directory, record.copied_out) != (str(directory), False):
                    record.directory = str(directory)
                    record.copied_out = False
                    await self._resources.save(copy_id)
                await asyncio.to_thread(engine.vacate, directory)
                self._has_plain.pop(copy_id, None)
                await files.bind(directory)
                self._flushers.start(files.root)

    async def test_write(self, copy_id: str) -> None:
        """Write a block beside the volume's directory, in the process that flushes it."""
        await self._flushers.test_write(self._files(copy_id).root)

    async def grow(self, copy_id: str) -> None:
        """Grow the device and then the file system. The new space is zeroed, so it needs no resync."""
        with self._errors("grow", copy_id):
            device = self._with_files(self._resources.device(copy_id))
            if not (device.mounted and device.in_sync):
                raise ReplicaError("it can grow only while it is mounted and in sync")
            files = self._files(copy_id)
            if files.device_size() < device.reserved:
                await self._resources.command(copy_id, "resize", "--assume-clean")
                await settled(lambda: files.device_size() >= device.reserved, timeout=1)
            if files.device_size() > device.size:
                self._set_size(copy_id, await files.grow())

    async def copy_in(self, copy_id: str) -> None:
        """Make the replicated files equal to the plain volume's."""
        with self._errors("fill", copy_id):
            files = self._primary_files(copy_id)
            record = self._resources.record(copy_id)
            await files.open()
            if record.directory or await files.was_used():
                raise ReplicaError("the volume is replicated already")
            if (source := await self._engine.find(record.volume)) is not None:
                await filesystem.copy(source, files.data)

    async def copy_out(self, copy_id: str) -> None:
        """Copy the replicated files beside the directory of the Engine's volume."""
        with self._errors("make a plain volume from", copy_id):
            if not self._is_mounted(copy_id):
                raise ReplicaError("it is not mounted")
            record = self._resources.record(copy_id)
            target = Path(record.directory).with_name(engine.COPIED_OUT)
            record.copied_out = False
            await self._resources.save(copy_id)
            target.mkdir(exist_ok=True)
            await filesystem.copy(self._files(copy_id).data, target)
            record.copied_out = True
            await self._resources.save(copy_id)

    async def make_plain(self, copy_id: str) -> None:
        """Put the result of `copy_out` in place of the mount."""
        with self._errors("make a plain volume from", copy_id):
            record = self._resources.record(copy_id)
            if (directory := self._directory(copy_id)) is None:
                return
            if not record.copied_out:
                raise ReplicaError("its files have not been copied")
            if self._is_mounted(copy_id):
                await self._require_idle(copy_id)
                await self._files(copy_id).unmount(directory)
            await asyncio.to_thread(engine.move_in, directory)
            record.directory = ""
            record.copied_out = False
            await self._resources.save(copy_id)

    async def replace(self, volume: str, source: Path, overwrite: bool) -> bool:
        """Replace a volume's files, if it is replicated. That is atomic, and needs room for old and new."""
        records = self._resources.records.values
        found = [
            copy_id for copy_id, record in records.items() if record.volume == volume and record.directory
        ]
        if not found:
            return False
        copy_id = max(found, key=self._is_mounted)
        directory = Path(records[copy_id].directory)
        try:
            with self._errors("replace the files of", copy_id):
                async with self._replacing:
                    if not self._is_mounted(copy_id):
                        raise ReplicaError("it is not the primary one: use the node that `volume ls` shows")
                    await self._require_idle(copy_id)
                    if not overwrite and await programs.run("ls", "--almost-all", directory):
                        raise ReplicaError("it is not empty")
                    self._replaced_id = copy_id
                    try:
                        await self._files(copy_id).replace(source, directory)
                    finally:
                        self._replaced_id = ""
        except ReplicaError as error:
            raise VolumeError(str(error)) from error
        return True

    async def remove_plain(self, copy_id: str) -> None:
        """Delete the files that `mount` set aside."""
        with self._errors("delete the plain files of", copy_id):
            if directory := self._directory(copy_id):
                await programs.run("rm", "-rf", "--one-file-system", *engine.set_aside(directory))
                self._has_plain.pop(copy_id, None)

    async def remove(self, copy_id: str) -> None:
        """Delete a copy that is not primary."""
        if copy_id not in self._resources.records.values:
            return
        with self._errors("remove", copy_id):
            if self._resources.device(copy_id).primary:
                raise ReplicaError("it is primary")
            await self._resources.down(copy_id)
            if directory := self._directory(copy_id):
                await asyncio.to_thread(engine.set_immutable, directory, immutable=False)
                await programs.run("rm", "-rf", "--one-file-system", directory.with_name(engine.COPIED_OUT))
                if not engine.set_aside(directory) and not any(directory.glob("*")):
                    await self._engine.remove(self._resources.record(copy_id).volume)
            await self._resources.delete(copy_id)

    async def close(self) -> None:
        """Stop watching DRBD and flushing."""
        await self._flushers.close()
        await self._marks.close()
        await self._resources.events.stop()

    def _errors(self, verb: str, copy_id: str) -> AbstractContextManager[None]:
        record = self._resources.records.values.get(copy_id)
        return errors(f"{verb} the copy of volume {record.volume if record else copy_id}")

    def _directory(self, copy_id: str) -> Path | None:
        directory = self._resources.record(copy_id).directory
        return Path(directory) if directory else None

    def _files(self, copy_id: str) -> FileSystem:
        root = Path(self._resources.record(copy_id).storage, "files")
        return FileSystem(self._resources.runtimes.values[copy_id].minor, root)

    def _primary_files(self, copy_id: str) -> FileSystem:
        if not self._resources.device(copy_id).primary:
            raise ReplicaError("it is not primary")
        return self._files(copy_id)

    def _is_mounted(self, copy_id: str) -> bool:
        return self._with_files(self._resources.device(copy_id)).mounted

    def _set_size(self, copy_id: str, size: int) -> None:
        self._resources.runtimes.values[copy_id].size = size
        self._resources.runtimes.save(copy_id)

    def _mount_points(self, copy_id: str) -> list[str]:
        paths = (self._files(copy_id).root, self._directory(copy_id))
        return [f"/{path.parent.name}/{path.name}" for path in paths if path is not None]

    async def _require_idle(self, copy_id: str) -> None:
        if self._resources.device(copy_id).frozen:
            raise ReplicaError("it is frozen")
        if await asyncio.to_thread(processes.users, self._files(copy_id).number, self._mount_points(copy_id)):
            raise ReplicaError("it is in use")

    async def _unmount(self, copy_id: str) -> None:
        files = self._files(copy_id)
        if directory := self._directory(copy_id):
            await files.unmount(directory)
        await self._flushers.stop(files.root)
        await files.close()
