"""A model of DRBD 8.4 with two copies, protocol C and the fencing policy `resource-and-stonith`.

A copy's data is one byte string, to which writes append. As in DRBD, a primary that writes without its peer
starts a new generation, and two copies that meet compare their generations to find the direction of a resync.
"""

import asyncio
import itertools
from collections.abc import Callable
from dataclasses import dataclass, field

from swarmpy.model.drbd import Connection, DiskState, Link

_USABLE = (DiskState.OUTDATED, DiskState.CONSISTENT, DiskState.UP_TO_DATE)


@dataclass(frozen=True, slots=True)
class Timing:
    """The model's durations, in seconds."""

    tick: float = 0.25
    timeout: float = 5.0
    """Seconds until a silent peer counts as lost."""
    request_timeout: float = 9.0
    """The same for a peer that answers, but completes no write."""
    resync: float = 2.0


@dataclass(slots=True)
class Store:
    """A copy's backing file and metadata, which survive a power cut."""

    reserved: int
    data: bytes = b""
    file_system: int = 0
    """The size of the file system, or 0 if there is none."""
    used: bool = False
    """Whether the file system has been mounted on a volume."""
    generations: tuple[int, ...] = ()
    """Oldest first."""
    state: DiskState = DiskState.INCONSISTENT
    ahead: bool = False
    """Whether the last generation began without the peer, which has not been resynced since."""
    peer_outdated: bool = False
    crashed_primary: bool = False
    broken: bool = False
    """Whether the disk fails every request. The metadata then stays as it was."""
    hangs: bool = False
    """Whether the disk completes no request."""


@dataclass(slots=True, eq=False)
class Resource:
    """A copy's state in the kernel."""

    store: Store
    disk: DiskState = DiskState.DISKLESS
    primary: bool = False
    frozen: bool = False
    link: Link | None = None
    discard: bool = False
    connection: Connection = Connection.STANDALONE
    peer: Resource | None = None
    peer_disk: DiskState = DiskState.UNKNOWN
    silence: float = 0.0
    resync_left: float = 0.0
    waiting: list[tuple[bytes, asyncio.Future[bool]]] = field(default_factory=list)
    """Writes that are on the local disk, but not confirmed."""

    @property
    def store_in_use(self) -> Store:
        """The store that reads come from: the peer's, if this one has no usable disk."""
        return self.peer.store if self.disk not in _USABLE and self.peer else self.store

    def set_disk(self, state: DiskState) -> None:
        """Change the disk's state, and record it in the metadata if that can be written."""
        self.disk = state
        if state is not DiskState.DISKLESS and not self.store.broken:
            self.store.state = state

    def answer(self, *, confirmed: bool) -> None:
        """End the waiting writes."""
        for _, future in self.waiting:
            if not future.done():
                future.set_result(confirmed)
        self.waiting.clear()


class Drbd:
    """The DRBD resources of all machines, and the connections between them. `run` makes time pass.

    `reachable` tells whether packets get from one address to another.
    """

    def __init__(self, reachable: Callable[[str, str], bool], timing: Timing | None = None) -> None:
        self.timing = timing or Timing()
        self.resources: list[Resource] = []
        self.observers: list[Callable[[], None]] = []
        """Called after anything may have changed."""
        self._reachable = reachable
        self._generations = itertools.count(1)

    async def run(self) -> None:
        """Connect peers, detect lost ones and advance resyncs, until cancelled."""
        while True:
            await asyncio.sleep(self.timing.tick)
            for resource in self.resources:
                self._advance(resource)
            self.settle()

    def settle(self) -> None:
        """Exchange states and writes between peers that reach each other."""
        for resource in self.resources:
            if resource.peer is not None and self._hears_peer(resource):
                self._learn_peer_disk(resource, resource.peer)
            self._complete_writes(resource)
        for observer in self.observers:
            observer()

    def new_generation(self, resource: Resource) -> None:
        """Record that the copy's data is about to differ from its peer's."""
        if resource.disk is not DiskState.DISKLESS:
            resource.store.generations += (next(self._generations),)
            resource.store.ahead = True

    def write(self, resource: Resource, data: bytes) -> asyncio.Future[bool]:
        """Append to a primary. The result tells whether the write was confirmed, as by `fsync`."""
        future = asyncio.get_running_loop().create_future()
        resource.waiting.append((data, future))
        if resource.disk is not DiskState.DISKLESS:
            resource.store.data += data
        self.settle()
        return future

    def disconnect(self, resource: Resource) -> None:
        """Close the connection. A peer that is reachable notices at once."""
        if resource.peer is not None and self._hears_peer(resource):
            self._lose_peer(resource.peer)
        self._lose_peer(resource)
        resource.connection = Connection.STANDALONE
        resource.link = None

    def attach(self, resource: Resource) -> None:
        """Read the metadata, and compare generations with a connected peer."""
        store = resource.store
        certain = store.state is not DiskState.UP_TO_DATE or store.peer_outdated
        resource.disk = store.state if certain else DiskState.CONSISTENT
        if resource.peer is None:
            resource.peer_disk = DiskState.OUTDATED if store.peer_outdated else DiskState.UNKNOWN
        elif self._hears_peer(resource):
            self._handshake(resource, resource.peer)
        else:
            self._lose_peer(resource)

    def detach(self, resource: Resource) -> None:
        """Lose the disk. A primary goes on with its peer's."""
        resource.disk = DiskState.DISKLESS
        if resource.peer is None:
            resource.frozen = resource.primary
        else:
            resource.connection = Connection.CONNECTED
            if resource.peer.peer is resource:
                resource.peer.connection = Connection.CONNECTED

    def _hears_peer(self, resource: Resource) -> bool:
        peer = resource.peer
        return peer is not None and peer.peer is resource and peer in self.resources and self._path(resource)

    def _path(self, resource: Resource) -> bool:
        link = resource.link
        assert link is not None
        return self._reachable(link.local, link.peer) and self._reachable(link.peer, link.local)

    def _advance(self, resource: Resource) -> None:
        if resource.connection is Connection.CONNECTING:
            self._connect(resource)
        elif resource.peer is None:
            return
        elif not self._hears_peer(resource):
            resource.silence += self.timing.tick
            if resource.silence >= self.timing.timeout:
                self._lose_peer(resource)
        elif resource.waiting and resource.peer.store.hangs:
            resource.silence += self.timing.tick
            if resource.silence >= self.timing.request_timeout:
                self._lose_peer(resource)
        else:
            resource.silence = 0.0
            if resource.connection is Connection.SYNC_TARGET and not _hangs(resource, resource.peer):
                self._resync(resource.peer, resource)

    def _lose_peer(self, resource: Resource) -> None:
        if resource.peer is None:
            return
        resource.peer = None
        resource.connection = Connection.CONNECTING
        if resource.peer_disk not in (DiskState.INCONSISTENT, DiskState.OUTDATED):
            resource.peer_disk = DiskState.UNKNOWN
            resource.frozen = resource.primary
        if resource.primary and resource.disk not in _USABLE:
            resource.frozen = True

    def _connect(self, resource: Resource) -> None:
        link = resource.link
        assert link is not None
        for other in self.resources:
            if other.connection is not Connection.CONNECTING or other.link is None or other is resource:
                continue
            if (other.link.local, other.link.peer, other.link.port) != (link.peer, link.local, link.port):
                continue
            if not self._path(resource) or _hangs(resource, other):
                return
            if other.link.secret != link.secret or (resource.primary and other.primary):
                self._refuse(resource, other)
            else:
                self._handshake(resource, other)
            return

    def _refuse(self, *pair: Resource) -> None:
        for resource in pair:
            self.disconnect(resource)

    def _handshake(self, one: Resource, other: Resource) -> None:
        source = None
        if DiskState.DISKLESS not in (one.disk, other.disk):
            sources = _sources(one, other)
            if len(sources) == 2:
                return self._refuse(one, other)
            source = sources[0] if sources else None
        target = None
        if source is not None:
            target = other if source is one else one
        if target is not None and target.primary and target.disk in _USABLE and target.peer is None:
            return self._refuse(one, other)
        for resource, peer in ((one, other), (other, one)):
            resource.peer = peer
            resource.connection = Connection.CONNECTED
            resource.silence = 0.0
            resource.discard = False
            if resource is not target and resource.disk in _USABLE and peer.disk is not DiskState.DISKLESS:
                resource.set_disk(DiskState.UP_TO_DATE)
        if source is not None and target is not None:
            source.connection = Connection.SYNC_SOURCE
            target.connection = Connection.SYNC_TARGET
            target.resync_left = self.timing.resync
            target.set_disk(DiskState.INCONSISTENT)
        for resource in (one, other):
            resource.frozen = resource.frozen and resource.store_in_use.state not in _USABLE
        return None

    def _resync(self, source: Resource, target: Resource) -> None:
        target.resync_left -= self.timing.tick
        if target.resync_left > 0:
            return
        self._complete_writes(source)
        target.store.data = source.store.data
        target.store.file_system = source.store.file_system
        target.store.used = source.store.used
        target.store.generations = source.store.generations
        target.set_disk(DiskState.UP_TO_DATE)
        for resource in (source, target):
            resource.connection = Connection.CONNECTED
            resource.store.crashed_primary = resource.primary
            resource.store.ahead = False

    def _learn_peer_disk(self, resource: Resource, peer: Resource) -> None:
        if peer.disk is DiskState.DISKLESS and resource.peer_disk is not DiskState.DISKLESS:
            self.new_generation(resource)
        resource.peer_disk = peer.disk
        if resource.disk is not DiskState.DISKLESS:
            resource.store.peer_outdated = peer.disk in (DiskState.INCONSISTENT, DiskState.OUTDATED)

    def _complete_writes(self, resource: Resource) -> None:
        peer = resource.peer
        if not resource.waiting or resource.frozen or (peer is not None and not self._hears_peer(resource)):
            return
        if _hangs(resource, peer):
            return
        if peer is not None and peer.disk is not DiskState.DISKLESS:
            peer.store.data += b"".join(data for data, _ in resource.waiting)
        elif resource.disk is DiskState.DISKLESS:
            return
        resource.answer(confirmed=True)


def _hangs(*resources: Resource | None) -> bool:
    return any(one is not None and one.store.hangs for one in resources)


def _sources(one: Resource, other: Resource) -> list[Resource]:
    """Return the copies that have something which the other lacks. Two are a split brain."""
    pair = ((one, other), (other, one))
    ahead = [a for a, b in pair if a.store.generations and a.store.generations[-1] not in b.store.generations]
    if len(ahead) == 2:
        related = set(one.store.generations) & set(other.store.generations)
        return [a for a in ahead if not (a.discard and related)] or ahead
    if ahead or not one.store.generations:
        return ahead
    if (one.disk in _USABLE) != (other.disk in _USABLE):
        return [a for a, _ in pair if a.disk in _USABLE]
    crashed = [a for a, _ in pair if a.store.crashed_primary and not a.primary]
    return crashed[:1]
