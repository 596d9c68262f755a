"""`Resources`: the half of the port that drives DRBD, and knows nothing of file systems."""

import asyncio
import logging
import re
from collections.abc import Callable, Collection
from contextlib import suppress
from ipaddress import ip_address
from itertools import count
from pathlib import Path

from swarmpy.features.replication.adapter import backing, drbd, module, programs, space, write_cache
from swarmpy.features.replication.adapter.records import Files, Record, Runtime
from swarmpy.features.replication.adapter.status import Status
from swarmpy.features.replication.port import ReplicaError
from swarmpy.model.drbd import Connection, Device, DiskState, Link

logger = logging.getLogger(__name__)

Firewall = Callable[[str, Collection[Link]], None]
"""Makes the nftables table of that name protect the links. It blocks."""
_FIRST_MINOR = 4000
"""The first DRBD minor number to use, far above those that people configure by hand."""
_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,63}")
_SECRET = re.compile(r"[A-Za-z0-9]{1,63}")
_SETTLE_TIME = 5.0
_POLL_INTERVAL = 0.05


async def settled(condition: Callable[[], bool], timeout: float = _SETTLE_TIME) -> bool:
    """Wait for a state that the kernel reaches shortly after a command, and return whether it came."""
    for _ in range(round(timeout / _POLL_INTERVAL)):
        if condition():
            return True
        await asyncio.sleep(_POLL_INTERVAL)
    return condition()


class Resources:
    """The DRBD resources of a node's copies. Coroutines raise ReplicaError, NetworkError or OSError.

    `name` is in the names of its directory in /run, its resources and its nftables table.
    """

    def __init__(self, state_dir: Path, name: str, firewall: Firewall) -> None:
        self.records = Files(state_dir / space.RECORDS, Record)
        self.runtimes = Files(Path(f"/run/{name}-replicas"), Runtime)
        self.events = drbd.Events()
        self.name = name
        self._firewall = firewall
        self._firewall_lock = asyncio.Lock()
        self._minor_lock = asyncio.Lock()
        self._unsaved: set[str] = set()
        """Records whose `failed` has changed in memory only."""
        self._saving: asyncio.Task[None] | None = None

    def record(self, copy_id: str) -> Record:
        """Return the record of an existing copy."""
        if copy_id not in self.records.values:
            raise ReplicaError("this node has no such copy")
        return self.records.values[copy_id]

    async def save(self, copy_id: str) -> None:
        """Write a copy's record to disk."""
        await asyncio.to_thread(self.records.save, copy_id)

    def minor(self, copy_id: str) -> int | None:
        """Return the minor of a copy that the kernel has."""
        runtime = self.runtimes.values.get(copy_id)
        return runtime.minor if runtime is not None and runtime.minor in drbd.read() else None

    def device(self, copy_id: str, minors: dict[int, Status] | None = None) -> Device:
        """Return a copy's state without that of its file system, and note a failure or its end."""
        record = self.record(copy_id)
        minors = drbd.read() if minors is None else minors
        runtime = self.runtimes.values.get(copy_id)
        status = Status()
        if runtime is not None and runtime.minor in minors:
            status = minors[runtime.minor]
            self._note_disk(copy_id, runtime, status)
        return Device(
            id=copy_id,
            volume=record.volume,
            reserved=record.reserved,
            disk=status.disk,
            failed=record.failed,
            ahead=runtime is not None and runtime.ahead and status.disk is DiskState.CONSISTENT,
            primary=status.primary,
            frozen=status.frozen,
            connection=status.connection,
            link=runtime.link if runtime and status.connection is not Connection.STANDALONE else None,
            peer_disk=status.peer_disk,
            peer_primary=status.peer_primary,
            out_of_sync=status.out_of_sync,
        )

    def _note_disk(self, copy_id: str, runtime: Runtime, status: Status) -> None:
        record = self.records.values[copy_id]
        failed = record.failed
        if status.disk is DiskState.DISKLESS:
            failed = failed or (runtime.attached and not status.attaching)
        elif status.connection is Connection.CONNECTED and status.disk is status.peer_disk:
            failed = failed and status.disk is not DiskState.UP_TO_DATE
        if failed != record.failed:
            record.failed = failed
            self._unsaved.add(copy_id)

    async def save_failures(self) -> None:
        """Write what `device` has noted. The failed disk may be the one written to, so wait only briefly."""
        if self._unsaved and (self._saving is None or self._saving.done()):
            self._saving = asyncio.create_task(self._save_unsaved())
            await asyncio.wait([self._saving], timeout=1)

    async def _save_unsaved(self) -> None:
        for copy_id in sorted(self._unsaved):
            self._unsaved.discard(copy_id)
            try:
                await self.save(copy_id)
            except OSError as error:
                self._unsaved.add(copy_id)
                logger.debug("cannot record the state of a replica's disk: id=%s error=%s", copy_id, error)

    async def create(self, copy_id: str, volume: str, size: int, parent: Path) -> None:
        """Create the backing files in a directory below `parent`, or extend them."""
        if not _ID.fullmatch(copy_id):
            raise ReplicaError(f"{copy_id!r} is not a valid ID")
        record = self.records.values.get(copy_id) or Record(volume=volume, storage=str(parent / copy_id))
        storage = Path(record.storage)
        if size <= record.reserved:
            return
        if not record.reserved:
            await programs.run("rm", "-rf", "--one-file-system", storage)
        room = await asyncio.to_thread(space.room, parent.parent)
        if size - record.reserved > room:
            raise ReplicaError(f"the disk has room for {room >> 20:,} MiB more: free some space")
        self.records.values[copy_id] = record
        await self.save(copy_id)
        await asyncio.to_thread(backing.reserve, storage, size)
        if not record.reserved:
            await module.load(self.name)
            with backing.data_device(storage / backing.DATA) as (_, synchronous):
                if not synchronous:
                    raise ReplicaError(backing.advice())
            with backing.loop_device(storage / backing.METADATA) as metadata:
                await drbd.create_metadata(self._free_minor(), metadata)
        record.reserved = size
        await self.save(copy_id)

    def _free_minor(self) -> int:
        taken = {*drbd.read(), *(runtime.minor for runtime in self.runtimes.values.values())}
        return next(minor for minor in count(_FIRST_MINOR) if minor not in taken)

    async def _add(self, copy_id: str) -> Runtime:
        """Create the copy's resource, unless the kernel has it."""
        if not self.record(copy_id).reserved:
            raise ReplicaError("its space has not been reserved")
        async with self._minor_lock:
            await module.load(self.name)
            self.events.start()
            if self.minor(copy_id) is None:
                self.runtimes.values[copy_id] = Runtime(minor=self._free_minor())
                self.runtimes.save(copy_id)
                await drbd.add(f"{self.name}-{copy_id}", self.runtimes.values[copy_id].minor)
        return self.runtimes.values[copy_id]

    async def attach(self, copy_id: str) -> None:
        """Attach a diskless copy."""
        runtime = await self._add(copy_id)
        if self.device(copy_id).disk is DiskState.DISKLESS:
            await self.save_failures()
            record = self.record(copy_id)
            storage = Path(record.storage)
            if not (storage / backing.DATA).exists():
                raise ReplicaError(f"{storage / backing.DATA} is missing")
            with suppress(OSError):  # a full disk is no reason to withhold the data
                await asyncio.to_thread(backing.reserve, storage, record.reserved)
            with (
                backing.data_device(storage / backing.DATA) as (data, synchronous),
                backing.loop_device(storage / backing.METADATA) as metadata,
            ):
                runtime.ahead = await drbd.recover(runtime.minor, metadata)
                runtime.synchronous = synchronous
                self.runtimes.save(copy_id)
                await write_cache.mark(runtime.minor, write_through=synchronous)
                await drbd.attach(runtime.minor, data, metadata, synchronous=synchronous)
            if not synchronous:  # the node has changed since `create`, and may have the only current copy
                logger.warning(
                    "a replicated volume can hang on this node when it loses its peer: volume=%s reason=%s",
                    record.volume,
                    backing.advice(),
                )
            await settled(lambda: not drbd.read()[runtime.minor].attaching)
        runtime.attached = True
        self.runtimes.save(copy_id)

    async def connect(self, copy_id: str, link: Link, *, discard: bool) -> None:
        """Protect the link's port, and start connecting."""
        _check_link(link)
        runtime = await self._add(copy_id)
        device = self.device(copy_id)
        if device.link == link:
            return
        if discard and device.primary:
            raise ReplicaError("a primary cannot discard its changes")
        await self.disconnect(copy_id)
        runtime.link = link
        runtime.attached = runtime.attached or device.disk is not DiskState.DISKLESS
        self.runtimes.save(copy_id)
        await self.protect()
        await drbd.connect(f"{self.name}-{copy_id}", link, discard=discard)

    async def protect(self) -> None:
        """Bring the firewall up to date, or repair it."""
        async with self._firewall_lock:
            links = [runtime.link for runtime in self.runtimes.values.values() if runtime.link]
            await asyncio.to_thread(self._firewall, f"{self.name}_replicas", links)

    async def disconnect(self, copy_id: str) -> None:
        """Become standalone."""
        if (link := self.device(copy_id).link) is None:
            return
        try:
            await drbd.disconnect(link)
        except ReplicaError:
            if self.device(copy_id).link is not None:  # otherwise DRBD gave up by itself meanwhile
                raise
        if not await settled(lambda: self.device(copy_id).link is None):
            raise ReplicaError("DRBD has not closed the connection")

    async def command(self, copy_id: str, name: str, *options: str) -> None:
        """Run a command of `drbdsetup` on the copy's minor."""
        if (minor := self.minor(copy_id)) is None:
            raise ReplicaError("it is not attached")
        await drbd.setup(name, minor, *options)

    async def become_secondary(self, copy_id: str) -> None:
        """Become secondary. Exiting processes and udev may keep the device open for a moment."""
        for attempts_left in reversed(range(20)):
            try:
                await self.command(copy_id, "secondary")
            except ReplicaError:
                if not attempts_left:
                    raise
                await asyncio.sleep(0.25)
            else:
                return

    async def detach(self, copy_id: str) -> None:
        """Give up a primary's disk, which does not count as a failure. Its I/O waits until `resume-io`.

        DRBD panics the kernel if a request succeeds after a forced detach, so none may be in flight.
        """
        device = self.device(copy_id)
        if device.disk is DiskState.DISKLESS:
            return
        runtime = self.runtimes.values[copy_id]
        if not device.frozen:
            await self.command(copy_id, "suspend-io")
        if not await settled(lambda: not drbd.read()[runtime.minor].disk_requests):
            raise ReplicaError("its disk has not completed all requests")
        runtime.attached = False
        self.runtimes.save(copy_id)
        await self.command(copy_id, "detach", "--force")

    async def down(self, copy_id: str) -> None:
        """Remove a secondary's resource from the kernel, which releases its loop devices."""
        await self.disconnect(copy_id)
        if self.minor(copy_id) is not None:
            self.runtimes.values[copy_id].attached = False
            await drbd.setup("down", f"{self.name}-{copy_id}")
        if self.runtimes.values.pop(copy_id, None) is not None:
            self.runtimes.save(copy_id)
            await self.protect()
        if not self.runtimes.values:
            await self.events.stop()

    async def delete(self, copy_id: str) -> None:
        """Delete the files of a copy that is down. An interruption leaves one that reserves nothing."""
        record = self.record(copy_id)
        record.reserved = 0
        await self.save(copy_id)
        await programs.run("rm", "-rf", "--one-file-system", record.storage)
        del self.records.values[copy_id]
        await self.save(copy_id)


def _check_link(link: Link) -> None:
    try:
        same_family = ip_address(link.local).version == ip_address(link.peer).version
    except ValueError as error:
        raise ReplicaError(str(error)) from None
    if not same_family:
        raise ReplicaError(f"{link.local} cannot reach {link.peer}: give both nodes IPv4 or IPv6 addresses")
    if "%" in link.local + link.peer or not 0 < link.port < 1 << 16 or not _SECRET.fullmatch(link.secret):
        raise ReplicaError("its address, port or secret is not valid")
