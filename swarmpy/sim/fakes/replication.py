"""Simulated `Replicas`: one machine's copies of replicated volumes, on the model in `drbd.py`."""

import asyncio
import errno
import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from swarmpy.features.replication.port import ReplicaError
from swarmpy.model.drbd import Connection, Device, DiskState, Link
from swarmpy.sim.fakes.drbd import Drbd, Resource, Store
from swarmpy.sim.fakes.volumes import VolumeStorage


@dataclass(slots=True)
class Copy:
    """A copy, and what the adapter keeps beside it."""

    volume: str
    resource: Resource
    failed: bool = False
    detached: bool = False
    """Whether an error has detached the disk since the last observation. A reboot hides that."""
    mounted: bool = False
    read_only: bool = False
    """Whether the file system takes no writes until it is mounted again."""
    adopted: bool = False
    """Whether the Engine's volume stands for this copy."""
    shown: bytes = b""
    """The content that the Engine's volume was last given."""
    plain: bytes = b""
    copied_out: bytes | None = None


class SimReplicas:
    """Implements `ReplicaHost` and `Replicas`. It belongs to the machine, and outlives its daemons.

    `in_use` tells whether a container runs on a volume, and `kill` ends those that do.
    """

    def __init__(
        self, drbd: Drbd, volumes: VolumeStorage, in_use: Callable[[str], bool], kill: Callable[[str], None]
    ) -> None:
        self.copies: dict[str, Copy] = {}
        self.unsupported = ""
        """What `check` returns."""
        self.storage_problem = ""
        self.file_system_type = "ext4"
        self._drbd = drbd
        self._volumes = volumes
        self._in_use = in_use
        self._kill = kill
        self._observed: dict[str, Device] = {}
        self._waiters: list[asyncio.Future[None]] = []
        drbd.observers.append(self._refresh)

    # What programs and faults do

    async def write(self, copy_id: str, data: bytes) -> bool:
        """Append to the volume as a program would, and return whether its `fsync` succeeded."""
        copy = self.copies.get(copy_id)
        if copy is None or not copy.mounted or copy.read_only:
            return False
        return await self._drbd.write(copy.resource, data)

    def power_cut(self) -> None:
        """Lose the kernel's state. The peers notice after their timeout."""
        for copy in self.copies.values():
            copy.detached = False
            old = copy.resource
            old.answer(confirmed=False)
            self._unmount(copy)
            copy.resource = Resource(old.store)
            self._drbd.resources[self._drbd.resources.index(old)] = copy.resource

    def fail_disk(self, copy_id: str) -> None:
        """Make the copy's disk fail until `repair_disk`. `failed` is recorded once a daemon observes that."""
        resource = self.copies[copy_id].resource
        resource.store.broken = True
        if resource.disk is not DiskState.DISKLESS:
            self.copies[copy_id].detached = True
        self._drbd.detach(resource)
        self._drbd.settle()

    def repair_disk(self, copy_id: str) -> None:
        """Let the disk work again, with the data and metadata that it had."""
        self.copies[copy_id].resource.store.broken = False
        self.copies[copy_id].resource.store.hangs = False

    # The port

    async def check(self) -> str:
        """Return `unsupported`."""
        return self.unsupported

    async def check_storage(self) -> str:
        """Return `storage_problem`."""
        return self.storage_problem

    async def file_system(self) -> str:
        """Return `file_system_type`."""
        return self.file_system_type

    def note_engine_root(self, directory: str) -> None:
        """Do nothing, since a machine has one disk."""

    async def room(self) -> int:
        """Return the free bytes of the machine's volume storage, less the reservations."""
        return self._volumes.free_bytes - sum(copy.resource.store.reserved for copy in self.copies.values())

    def has_copies(self) -> bool:
        """Return whether the machine has any copy."""
        return bool(self.copies)

    @property
    def replicas(self) -> SimReplicas:
        """This object."""
        return self

    async def observe(self) -> dict[str, Device]:
        """Return all copies, and record which have failed or been resynced."""
        for copy_id, copy in self.copies.items():
            copy.failed = self._device(copy_id).failed
            copy.detached = False
        self._observed = self._devices()
        return dict(self._observed)

    async def changed(self) -> None:
        """Return once a copy differs from the last observation."""
        if self._devices() == self._observed:
            self._waiters.append(asyncio.get_running_loop().create_future())
            await self._waiters[-1]

    async def create(self, copy_id: str, volume: str, size: int) -> None:
        """Reserve space for a new copy, or more for an existing one."""
        reserved = self.copies[copy_id].resource.store.reserved if copy_id in self.copies else 0
        if size - reserved > await self.room():
            raise ReplicaError(f"cannot reserve {size >> 20:,} MiB for volume {volume}: free some space")
        if copy_id not in self.copies:
            self.copies[copy_id] = Copy(volume, Resource(Store(size)))
            self._drbd.resources.append(self.copies[copy_id].resource)
        self.copies[copy_id].resource.store.reserved = max(size, reserved)

    async def attach(self, copy_id: str) -> None:
        """Attach a diskless copy."""
        copy = self._copy(copy_id)
        if copy.resource.store.broken:
            copy.failed = True
            raise ReplicaError("cannot attach the copy: Input/output error")
        if copy.resource.disk is DiskState.DISKLESS:
            self._drbd.attach(copy.resource)
            self._drbd.settle()

    async def connect(self, copy_id: str, link: Link, *, discard: bool = False) -> None:
        """Start connecting."""
        resource = self._copy(copy_id).resource
        if resource.link == link:
            return
        if discard and resource.primary:
            raise ReplicaError("a primary cannot discard its changes")
        self._drbd.disconnect(resource)
        resource.link = link
        resource.discard = discard
        resource.connection = Connection.CONNECTING
        self._drbd.settle()

    async def disconnect(self, copy_id: str) -> None:
        """Become standalone."""
        self._drbd.disconnect(self._copy(copy_id).resource)
        self._drbd.settle()

    async def initialize(self, copy_id: str) -> None:
        """Give two new copies their first generation."""
        resource = self._copy(copy_id).resource
        if self._device(copy_id).in_sync:
            return
        peer = resource.peer
        if peer is None or resource.store.generations or peer.store.generations:
            raise ReplicaError("only two new copies that are connected can be initialized")
        self._drbd.new_generation(resource)
        resource.store.ahead = False
        peer.store.generations = resource.store.generations
        resource.set_disk(DiskState.UP_TO_DATE)
        peer.set_disk(DiskState.UP_TO_DATE)
        self._drbd.settle()

    async def promote(self, copy_id: str, *, alone: bool = False, force: bool = False) -> None:
        """Become primary."""
        resource = self._copy(copy_id).resource
        device = self._device(copy_id)
        if device.primary:
            return
        if reason := device.refusal(alone=alone, force=force):
            raise ReplicaError(f"cannot promote the copy of volume {device.volume}: {reason}")
        if not device.in_sync:
            self._drbd.disconnect(resource)
        resource.primary = True
        resource.store.crashed_primary = True
        resource.set_disk(DiskState.UP_TO_DATE)
        self.copies[copy_id].failed = False
        if resource.peer is None:
            resource.peer_disk = DiskState.OUTDATED
            resource.store.peer_outdated = True
            self._drbd.new_generation(resource)
        self._drbd.settle()

    async def resume(self, copy_id: str) -> None:
        """Confirm the frozen writes, and go on alone."""
        resource = self._copy(copy_id).resource
        if not resource.frozen:
            return
        if resource.link is not None or resource.disk is not DiskState.UP_TO_DATE:
            raise ReplicaError("only a standalone primary with a working disk can go on alone")
        resource.frozen = False
        self._drbd.new_generation(resource)
        self._drbd.settle()

    async def demote(self, copy_id: str) -> None:
        """Unmount and become secondary."""
        copy = self._copy(copy_id)
        if not copy.resource.primary:
            return
        if copy.mounted and self._in_use(copy.volume):
            raise ReplicaError(f"volume {copy.volume} is in use")
        if copy.resource.frozen:
            raise ReplicaError(f"volume {copy.volume} is frozen")
        await self._flush(copy)
        self._unmount(copy)
        copy.resource.primary = False
        copy.resource.store.crashed_primary = False
        self._drbd.settle()

    async def abandon(self, copy_id: str) -> None:
        """Kill the volume's users, fail their writes and take the resource down."""
        copy = self._copy(copy_id)
        resource = copy.resource
        if resource.store.hangs:  # the killed processes cannot exit either
            raise ReplicaError("its disk has not completed all requests")
        if copy.mounted:
            self._kill(copy.volume)
        resource.answer(confirmed=False)
        self._drbd.disconnect(resource)
        self._unmount(copy)
        resource.disk = DiskState.DISKLESS
        resource.peer_disk = DiskState.UNKNOWN
        resource.primary = False
        resource.frozen = False
        self._drbd.settle()

    async def format(self, copy_id: str) -> None:
        """Make a file system, unless there is one."""
        copy = await self._primary(copy_id)
        if not copy.resource.store_in_use.file_system:
            self._resize(copy.resource)

    async def mount(self, copy_id: str, labels: Mapping[str, str]) -> None:
        """Show the copy's data as the content of the Engine's volume."""
        copy = await self._primary(copy_id, formatted=True)
        if copy.mounted:
            return
        self._volumes.labels.setdefault(copy.volume, dict(labels))
        if not copy.adopted:
            copy.plain = self._volumes.content.get(copy.volume, b"")
        for store in self._stores(copy.resource):
            store.used = True
        copy.adopted = True
        copy.mounted = True
        copy.shown = copy.resource.store_in_use.data
        self._volumes.content[copy.volume] = copy.shown

    async def test_write(self, copy_id: str) -> None:
        """Make an empty write."""
        if not await self.write(copy_id, b""):
            raise OSError(errno.EROFS, os.strerror(errno.EROFS))

    async def grow(self, copy_id: str) -> None:
        """Grow to the smaller of both reservations."""
        copy = await self._primary(copy_id, formatted=True)
        if not (copy.mounted and self._device(copy_id).in_sync):
            raise ReplicaError(f"volume {copy.volume} can grow only while it is mounted and in sync")
        self._resize(copy.resource)

    async def copy_in(self, copy_id: str) -> None:
        """Replace the copy's data with the plain volume's."""
        copy = await self._primary(copy_id, formatted=True)
        if copy.adopted or copy.resource.store_in_use.used:
            raise ReplicaError(f"volume {copy.volume} is replicated already")
        content = self._volumes.content.get(copy.volume, b"")
        if len(content) > copy.resource.store_in_use.file_system:
            raise ReplicaError(f"cannot copy volume {copy.volume}: No space left on device")
        self._replace(copy, content)
        await self._flush(copy)

    async def copy_out(self, copy_id: str) -> None:
        """Keep the data for `make_plain`."""
        copy = await self._primary(copy_id, formatted=True)
        if not copy.mounted:
            raise ReplicaError(f"volume {copy.volume} is not mounted")
        copy.copied_out = copy.resource.store_in_use.data

    async def make_plain(self, copy_id: str) -> None:
        """Make the result of `copy_out` the content of the Engine's volume."""
        copy = self._copy(copy_id)
        if not copy.adopted:
            return
        if copy.copied_out is None or self._in_use(copy.volume):
            raise ReplicaError(f"volume {copy.volume} is in use, or has not been copied")
        self._unmount(copy)
        self._volumes.content[copy.volume] = copy.copied_out
        copy.copied_out = None
        copy.adopted = False

    async def remove_plain(self, copy_id: str) -> None:
        """Forget the content that `mount` set aside."""
        self._copy(copy_id).plain = b""

    async def remove(self, copy_id: str) -> None:
        """Delete a copy that is not primary."""
        copy = self.copies.get(copy_id)
        if copy is None:
            return
        if copy.resource.primary:
            raise ReplicaError(f"the copy of volume {copy.volume} is primary")
        self._drbd.disconnect(copy.resource)
        self._drbd.resources.remove(copy.resource)
        del self.copies[copy_id]
        if copy.adopted:
            self._volumes.content.pop(copy.volume, None)
            self._volumes.labels.pop(copy.volume, None)
        self._drbd.settle()

    async def close(self) -> None:
        """Do nothing."""

    def _copy(self, copy_id: str) -> Copy:
        if copy_id not in self.copies:
            raise ReplicaError(f"this node has no copy {copy_id}")
        return self.copies[copy_id]

    async def _primary(self, copy_id: str, *, formatted: bool = False) -> Copy:
        """Return a primary copy once its file system can be written."""
        copy = self._copy(copy_id)
        if not copy.resource.primary:
            raise ReplicaError(f"the copy of volume {copy.volume} is not primary")
        await self._flush(copy)
        if formatted and not copy.resource.store_in_use.file_system:
            raise ReplicaError(f"volume {copy.volume} has no file system")
        return copy

    async def _flush(self, copy: Copy) -> None:
        if not await asyncio.shield(self._drbd.write(copy.resource, b"")):
            raise ReplicaError(f"cannot write to volume {copy.volume}: Input/output error")

    def _stores(self, resource: Resource) -> list[Store]:
        pair = (resource, resource.peer)
        return [item.store for item in pair if item is not None and item.disk is not DiskState.DISKLESS]

    def _resize(self, resource: Resource) -> None:
        stores = self._stores(resource)
        size = min(store.reserved for store in stores)
        for store in stores:
            store.file_system = size

    def _replace(self, copy: Copy, content: bytes) -> None:
        for store in self._stores(copy.resource):
            store.data = content

    def _unmount(self, copy: Copy) -> None:
        if copy.mounted:
            self._volumes.content[copy.volume] = b""
        copy.mounted = False
        copy.read_only = False

    def _refresh(self) -> None:
        """Keep mounted volumes and their copies equal, and wake those who wait for a change."""
        for copy in self.copies.values():
            if copy.mounted:
                if (content := self._volumes.content.get(copy.volume, b"")) != copy.shown:
                    self._replace(copy, content)
                copy.shown = copy.resource.store_in_use.data
                self._volumes.content[copy.volume] = copy.shown
        if self._waiters and self._devices() != self._observed:
            for waiter in self._waiters:
                if not waiter.done():
                    waiter.set_result(None)
            self._waiters.clear()

    def _devices(self) -> dict[str, Device]:
        return {copy_id: self._device(copy_id) for copy_id in self.copies}

    def _device(self, copy_id: str) -> Device:
        copy = self.copies[copy_id]
        resource = copy.resource
        store = resource.store_in_use
        syncing = resource.connection in (Connection.SYNC_SOURCE, Connection.SYNC_TARGET)
        resynced = resource.peer is not None and resource.disk is resource.peer_disk is DiskState.UP_TO_DATE
        return Device(
            id=copy_id,
            volume=copy.volume,
            reserved=resource.store.reserved,
            disk=resource.disk,
            failed=resource.store.broken or copy.detached or (copy.failed and not resynced),
            ahead=resource.store.ahead and resource.disk is DiskState.CONSISTENT,
            primary=resource.primary,
            frozen=resource.frozen,
            connection=resource.connection,
            link=resource.link,
            peer_disk=resource.peer_disk,
            peer_primary=resource.peer is not None and resource.peer.primary,
            out_of_sync=resource.store.reserved // 2 if syncing else 0,
            mounted=copy.mounted,
            size=store.file_system if copy.mounted else 0,
            used=len(store.data) if copy.mounted else 0,
            available=max(store.file_system - len(store.data), 0) if copy.mounted else 0,
            has_plain=bool(copy.plain),
        )
