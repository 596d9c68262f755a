"""A manager's restic and a worker's, connected by the snapshot gateway."""

import asyncio
import os
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from swarmpy.features.snapshots.adapter.restic import make_restic
from swarmpy.features.snapshots.port.gateway import Grant
from swarmpy.features.snapshots.streams.volume_repositories import VolumeRepositories
from swarmpy.model.snapshots import TAG, volume_directory

OWN, OTHER = (volume_directory("cluster", node, "data") for node in ("w1", "w2"))
TAGGED = {"host": "ours", "tags": (TAG, "volume")}
VERSIONS = ["distribution", pytest.param("recent", marks=pytest.mark.s3)]


class End:
    """One end of a stream in memory."""

    def __init__(self, inbox, outbox):
        self.recv, self.send = inbox.get, outbox.put


class Nodes:
    """A manager's restic and a worker's, and a volume on the worker."""

    def __init__(self, directory):
        self.directory = directory
        self.manager = make_restic(directory / "manager", "m1")
        self.worker = make_restic(directory / "worker", "w1")
        self.data = directory / "volume/_data"
        self.data.mkdir(parents=True)
        (self.data / "file").write_bytes(os.urandom(600_000))

    @asynccontextmanager
    async def granted(self, grant):
        up, down = asyncio.Queue(4), asyncio.Queue(4)
        gateway = make_restic(self.directory / "worker", "w1").gateway  # an agent makes one for each call
        relay = asyncio.create_task(gateway.relay(End(down, up)))
        try:
            async with self.manager.gateway.serve(End(up, down), [grant]) as (self.access,):
                yield self.access.repository
        finally:
            relay.cancel()
            await asyncio.wait([relay])

    async def save(self, storage, directory=OWN, parent=""):
        async with self.granted(Grant(storage, directory)) as sent:
            saved = await self.worker.backup(sent, str(self.data.parent), "_data", parent=parent, **TAGGED)
        stored = (await self.manager.gateway.repositories(storage, "cluster"))[directory]
        assert not stored.locked
        return next(key for key in stored.snapshots if key.startswith(saved.id))

    async def restored(self, grant):
        target = self.directory / f"restored-{os.urandom(4).hex()}"
        target.mkdir()
        async with self.granted(grant) as sent:
            await self.worker.restore(sent, grant.restore, str(target))
        return (target / "_data/file").read_bytes()

    async def repositories(self, storage):
        return await VolumeRepositories.find(self.manager, storage, "cluster")


def files(storage, directory=""):
    root = Path(storage.location, directory)
    return {str(path.relative_to(root)): path.read_bytes() for path in root.rglob("*") if path.is_file()}
