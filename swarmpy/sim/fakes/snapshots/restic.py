"""Simulated `Restic` and `LiveVolumes`, as far as snapshots, their retention and restores of volumes need."""

import asyncio
import copy
import hashlib
import stat
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from dataclasses import dataclass
from itertools import count
from typing import Any

from msgspec.structs import replace

from swarmpy.features.snapshots.port.live_volumes import CopyLocks, Writer
from swarmpy.features.snapshots.port.restic import ResticError, Saved, StoredFile
from swarmpy.features.snapshots.port.store import Control
from swarmpy.features.snapshots.streams.store import NodeStore
from swarmpy.model.errors import AlreadyExists
from swarmpy.model.objects import Repository
from swarmpy.model.snapshots import ResticSnapshot
from swarmpy.model.streams.snapshots import CopyRecord, Lock
from swarmpy.model.streams.volumes import ImportParams, LocalVolume
from swarmpy.sim.fakes.dockerd import Dockerd
from swarmpy.sim.fakes.snapshots.gateway import SimGateway
from swarmpy.sim.fakes.volumes import VolumeStorage

LATENCY = 0.1
"""Seconds for a restic command, and for a pass of a copy."""
RESTORE_SECONDS = 1.0


class SimRestic:
    """The repositories that all machines share. `storages` returns the machines' volumes."""

    def __init__(self, storages: Callable[[], Iterable[VolumeStorage]] = tuple) -> None:
        self._storages = storages
        self.stored: dict[str, ResticSnapshot] = {}
        self.files: dict[str, bytes] = {}
        """The content of each restic snapshot that was ever stored."""
        self.directories: dict[str, bytes] = {}
        """The nodes' local copies of volumes, by path."""
        self.gateway = SimGateway(self.stored)
        self.on_nodes: dict[str, ResticSnapshot] = {}
        """Every snapshot that was ever sent to the built-in repository. Each is one file on the nodes."""
        self._numbers = count()

    def in_cluster(self, control: Callable[[], Control]) -> SimRestic:
        """See `Restic.in_cluster`."""
        restic = copy.copy(self)
        restic.gateway = copy.copy(self.gateway)
        restic.gateway.store = NodeStore(control)
        return restic

    async def init(self, repository: Repository) -> None:
        """Create the built-in main repository."""
        await self.gateway.put(repository, "config", b"config")

    async def _store(
        self, repository: Repository, data: bytes, host: str, tags: Sequence[str], time: int = 0
    ) -> Saved:
        await asyncio.sleep(LATENCY)
        directory = self.gateway.directory(repository)
        content = b"%d" % next(self._numbers)
        key = hashlib.sha256(content).hexdigest()
        item = ResticSnapshot(id=key, time=time, host=host, tags=tuple(tags), directory=directory)
        self.files[key] = data
        if self.gateway.is_built_in(repository):
            self.on_nodes[key] = item
            await self.gateway.put(repository, f"snapshots/{key}", content)
        else:
            self.stored[key] = item
        return Saved(key, len(data), len(data))

    async def backup(
        self,
        repository: Repository,
        directory: str,
        _entry: str,
        *,
        host: str,
        tags: Sequence[str],
        **_: Any,
    ) -> Saved:
        """See `Restic.backup`."""
        return await self._store(repository, self.directories[directory], host, tags)

    async def backup_stream(
        self,
        repository: Repository,
        _name: str,
        chunks: AsyncIterator[bytes],
        *,
        host: str,
        tags: Sequence[str],
        time: int = 0,
        **_: Any,
    ) -> Saved:
        """See `Restic.backup_stream`."""
        return await self._store(repository, b"".join([chunk async for chunk in chunks]), host, tags, time)

    async def snapshots(self, repository: Repository, _host: str = "") -> list[ResticSnapshot]:
        """See `Restic.snapshots`."""
        await asyncio.sleep(LATENCY)
        if repository.is_built_in:
            async with self.gateway.session() as session:
                names = await session.list("", "snapshots/")
            return [item for key, item in self.on_nodes.items() if f"snapshots/{key}" in names]
        return [item for item in self.stored.values() if not item.directory]

    async def stat(self, _repository: Repository, snapshot: str, _path: str) -> StoredFile | None:
        """Describe a snapshot as one file, whatever the path, since a simulated snapshot has no others."""
        if snapshot not in self.files:
            return None
        return StoredFile(mode=stat.S_IFREG | 0o644, uid=0, gid=0, size=len(self.files[snapshot]), mtime=0)

    async def dump(self, _repository: Repository, snapshot: str, _path: str) -> AsyncGenerator[bytes]:
        """See `Restic.dump`."""
        if snapshot not in self.stored and snapshot not in self.on_nodes:
            raise ResticError(f"no matching ID found for prefix {snapshot[:8]}")
        yield self.files[snapshot]

    async def restore(self, repository: Repository, snapshot: str, target: str) -> None:
        """Fill the staging space whose path is `target`."""
        await asyncio.sleep(RESTORE_SECONDS)
        is_stored = snapshot in self.stored
        if self.gateway.is_built_in(repository):
            is_stored = await self.gateway.has(repository, f"snapshots/{snapshot}")
        if not is_stored:
            raise ResticError(f"no matching ID found for prefix {snapshot[:8]}")
        for storage in self._storages():
            for staging in storage.staging:
                if staging.path == target:
                    staging.data = self.files[snapshot]

    async def forget(self, repository: Repository, snapshots: Sequence[str]) -> None:
        """Remove snapshots one by one, so that a crash can fall between two."""
        for key in snapshots:
            await asyncio.sleep(LATENCY / 10)
            self.stored.pop(key, None)
            if repository.is_built_in:
                async with self.gateway.session() as session:
                    await session.remove(self.gateway.directory(repository), f"snapshots/{key}")

    async def prune(self, _repository: Repository, **_: Any) -> None:
        """Do nothing."""

    async def has_duplicates(self, _repository: Repository) -> bool:
        """Return False: a simulated repository stores nothing twice."""
        return False

    async def check(self, _repository: Repository, *_: Any) -> None:
        """Find no damage."""

    async def locks(self, _repository: Repository) -> list[Lock]:
        """Return no locks."""
        return []


def frozen_containers(program_state: dict[str, Any]) -> set[str]:
    """Return the IDs of the containers that a process has frozen. Its death thaws them."""
    frozen: set[str] = program_state.setdefault("frozen", set())
    return frozen


async def _copy(content: bytes, target: dict[str, bytes], key: str) -> None:
    """Copy in place. An interruption leaves half of the content."""
    target[key] = content[: len(content) // 2]
    await asyncio.sleep(LATENCY)
    target[key] = content


def _copy_name(volume: LocalVolume) -> str:
    return f"{volume.name}@{volume.aside}" if volume.aside else volume.name


class SimBinds:
    """Implements `Binds` for the folders in `storage`. No volume is bound to one."""

    def __init__(self, storage: VolumeStorage) -> None:
        self._storage = storage

    async def find(self, path: str, *, measure: bool) -> LocalVolume | None:
        """See `Binds.find`."""
        if (content := self._storage.folders.get(path)) is None:
            return None
        return LocalVolume(name=path, size=len(content) if measure else None, empty=not content)

    def attached(self, path: str) -> AbstractAsyncContextManager[LocalVolume]:
        """See `Binds.attached`."""
        return nullcontext(LocalVolume(name=path, mountpoint=f"/views{path}/_data"))

    async def check_target(self, target: ImportParams) -> None:
        """See `Binds.check_target`."""
        if self._storage.folders.get(target.name) and not target.overwrite:
            raise AlreadyExists(f"{target.name} is not empty: use --overwrite to replace it")

    async def replace(self, target: ImportParams, staged: str) -> None:
        """See `Binds.replace`."""
        await self.check_target(target)
        await _copy(self._storage.staged(staged), self._storage.folders, target.name)

    async def remove_copies(self, _keep: Collection[str]) -> None:
        """Do nothing."""


class SimLiveVolumes:
    """One process's copies of volumes. No volume counts as unchanged, and a freeze has no time limit."""

    def __init__(
        self, machine: str, storage: VolumeStorage, dockerd: Dockerd, restic: SimRestic, frozen: set[str]
    ) -> None:
        self._machine = machine
        self._storage = storage
        self._dockerd = dockerd
        self._copies = restic.directories
        self._frozen = frozen
        self.binds = SimBinds(storage)
        self.locks = CopyLocks()

    def cpu_time(self) -> float:
        """Return 0: simulated copies take no CPU time."""
        return 0.0

    async def writers(self, names: Collection[str]) -> list[Writer]:
        """See `LiveVolumes.writers`."""
        found = []
        for item in self._dockerd.all_containers:
            written = frozenset(one.get("Source", "") for one in item.mounts if not one.get("ReadOnly"))
            if item.state == "running" and not written.isdisjoint(names):
                found.append(Writer(item.id, item.name, "", written, "", item.id in self._frozen))
        return found

    async def fingerprint(self, _volume: LocalVolume, _quiet: float) -> str:
        """Return no fingerprint, so that no volume ever counts as unchanged."""
        return ""

    async def has_copy(self, volume: LocalVolume) -> bool:
        """See `LiveVolumes.has_copy`."""
        return self.directory(volume, copy=True) in self._copies

    def directory(self, volume: LocalVolume, *, copy: bool) -> str:
        """Return the path of the copy."""
        return f"/{self._machine}/{_copy_name(volume)}"

    def reserving(self, _volumes: Sequence[LocalVolume]) -> AbstractAsyncContextManager[None]:
        """Do nothing: copies take no space."""
        return nullcontext()

    def uploading(self, volume: LocalVolume) -> AbstractAsyncContextManager[None]:
        """Do nothing: copies take no space."""
        return self.reserving([volume])

    def revisiting(self, volume: LocalVolume) -> AbstractAsyncContextManager[None]:
        """Do nothing: the simulated restic skips no file."""
        return self.reserving([volume])

    async def update_copy(self, volume: LocalVolume, _progress: Callable[[int], None] | None = None) -> None:
        """See `LiveVolumes.update_copy`."""
        content = self._storage.disk_of(volume.name).get(volume.name, b"")
        await _copy(content, self._copies, self.directory(volume, copy=True))

    async def remove_copy(self, volume: LocalVolume) -> None:
        """See `LiveVolumes.remove_copy`."""
        self._copies.pop(self.directory(volume, copy=True), None)

    async def read_record(self, volume: LocalVolume) -> CopyRecord | None:
        """See `LiveVolumes.read_record`."""
        return self._storage.holds.get(_copy_name(volume))

    async def write_record(self, volume: LocalVolume, record: CopyRecord) -> None:
        """See `LiveVolumes.write_record`."""
        await asyncio.sleep(LATENCY)
        self._storage.holds[_copy_name(volume)] = record

    async def forget_record(self, volume: LocalVolume) -> None:
        """See `LiveVolumes.forget_record`."""
        self._storage.holds.pop(_copy_name(volume), None)

    async def set_aside(self, volume: LocalVolume, number: int) -> None:
        """See `LiveVolumes.set_aside`."""
        aside = replace(volume, aside=number)
        self._storage.holds[_copy_name(aside)] = self._storage.holds.pop(volume.name)
        self._copies[self.directory(aside, copy=True)] = self._copies.pop(self.directory(volume, copy=True))

    async def asides(self, volume: LocalVolume) -> list[int]:
        """See `LiveVolumes.asides`."""
        prefix = f"{self.directory(volume, copy=True)}@"
        return sorted(int(path.removeprefix(prefix)) for path in self._copies if path.startswith(prefix))

    async def write_back(self, volume: LocalVolume) -> None:
        """See `LiveVolumes.write_back`."""
        content = self._copies[self.directory(volume, copy=True)]
        await _copy(content, self._storage.disk_of(volume.name), volume.name)

    @asynccontextmanager
    async def freeze(
        self, volumes: Sequence[LocalVolume], writers: Sequence[Writer], _limit: float
    ) -> AsyncIterator[_Freeze]:
        """See `LiveVolumes.freeze`."""
        freeze = _Freeze(self, volumes, {writer.id for writer in writers}, self._frozen)
        try:
            yield freeze
        finally:
            self._frozen -= freeze.writers


@dataclass(frozen=True, slots=True)
class _Freeze:
    live: SimLiveVolumes
    volumes: Sequence[LocalVolume]
    writers: set[str]
    frozen: set[str]

    async def begin(self) -> None:
        self.frozen.update(self.writers)

    async def copy(self) -> None:
        for volume in self.volumes:
            await self.live.update_copy(volume)

    async def end(self) -> float:
        self.frozen.difference_update(self.writers)
        return LATENCY
