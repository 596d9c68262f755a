"""`DrbdHost`: what every node needs to know of DRBD. The rest of the adapter is imported on first use."""

import asyncio
from collections import deque
from functools import cached_property
from pathlib import Path

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.adapters.linux.file_systems import file_system_type
from swarmpy.features.replication.adapter import backing, module, space
from swarmpy.features.replication.adapter.programs import errors
from swarmpy.model.drbd import SAFE_FILE_SYSTEMS
lazy from swarmpy.features.replication.adapter.records import Files, Record
lazy from swarmpy.features.replication.adapter.replicas import DrbdReplicas


class DrbdHost:
    """Implements `ReplicaHost`."""

    def __init__(self, client: DockerClient, state_dir: Path) -> None:
        self._client = client
        self._state_dir = state_dir
        self._engine_root: Path | None = None
        self._missing_in = deque[object](maxlen=2)
        """The installations in which the last checks found no module. One failure may be an accident."""

    async def check(self) -> str:
        """Return why this node cannot hold a copy, or ""."""
        with errors("check for DRBD"):
            installation = module.installation()
            if self._missing_in.count(installation) == self._missing_in.maxlen:
                return module.MISSING  # looking again would start a process
            problem = await module.check(module.NAME)
            self._missing_in.append(installation if problem is module.MISSING else None)
            return problem

    async def check_storage(self) -> str:
        """Return why a copy on the Engine's disk could hang when it loses its peer, or ""."""
        with errors("check the Engine's disk"):
            if await asyncio.to_thread(backing.would_be_synchronous, await self._root()):
                return ""
        self._engine_root = None  # the advice may lead to another directory
        return backing.advice()

    async def file_system(self) -> str:
        """Return the type of the file system for new copies, or that of an existing copy if it is unsafe."""
        with errors("check the Engine's file system"):
            return await asyncio.to_thread(self._least_safe_file_system, await self._root())

    def _least_safe_file_system(self, root: Path) -> str:
        """Return the type of a file system that holds or would hold copies, an unsafe one if there is any.

        A copy stays where it was made, also if the Engine gets another data directory.
        """
        storage = root / space.STORAGE
        directories = [storage if storage.exists() else root]
        if self.has_copies():
            directories += filter(Path.exists, self._copy_directories())
        return min(map(file_system_type, directories), key=lambda name: name in SAFE_FILE_SYSTEMS)

    def _copy_directories(self) -> list[Path]:
        records = Files(self._state_dir / space.RECORDS, Record)
        return [Path(record.storage) for record in records.values.values()]

    async def room(self) -> int:
        """Return the bytes that a new copy could reserve on the Engine's disk."""
        with errors("measure the free space"):
            return await asyncio.to_thread(space.room, await self._root())

    def note_engine_root(self, directory: str) -> None:
        """Examine this data directory from now on."""
        self._engine_root = Path(directory)

    async def _root(self) -> Path:
        if self._engine_root is None:
            self._engine_root = Path((await self._client.request("GET", "/info"))["DockerRootDir"])
        return self._engine_root

    def has_copies(self) -> bool:
        """Return whether any copy has a record."""
        return any((self._state_dir / space.RECORDS).glob("*.json"))

    @cached_property
    def replicas(self) -> DrbdReplicas:
        """The node's copies."""
        return DrbdReplicas(self._client, self._state_dir)

    async def replace(self, volume: str, source: Path, overwrite: bool) -> bool:
        """Replace a replicated volume's data for an import or a restore. Implements `Replacer`."""
        return self.has_copies() and await self.replicas.replace(volume, source, overwrite)
