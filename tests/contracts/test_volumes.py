"""The `Volumes` contract, on the fake and on a real Engine."""

import asyncio
import io
import os
import stat
import tarfile
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from swarmpy.adapters.volumes.engine import EngineVolumes
from swarmpy.model.objects import ForeignWriter
from swarmpy.model.streams.volumes import ImportParams, Pass
from swarmpy.plan.agent.tasks.container import CLUSTER_LABEL, TASK_LABEL
from swarmpy.ports import Engine, EngineError, VolumeError, Volumes
from swarmpy.sim.fakes.volumes import SimVolumes, VolumeStorage
from tests.contracts.engines import SimHarness
from tests.contracts.links import link_pair


class Host:
    """An Engine and its volumes. `restart` returns the adapter of a new daemon."""

    def __init__(self, house) -> None:
        self.house, self._storage = house, VolumeStorage()

    def restart(self) -> Volumes:
        if isinstance(self.house, SimHarness):
            return SimVolumes(self._storage, self.house.daemon)
        return EngineVolumes(self.engine.client)

    def stored(self) -> int:
        """Count volumes, including staging space."""
        if isinstance(self.house, SimHarness):
            return len(self._storage.content) + len(self._storage.staging)
        return self.house.volumes()

    def run(self, scenario: Callable[[Volumes], Awaitable[None]]) -> None:
        async def main(engine: Engine) -> None:
            self.engine = engine
            await scenario(self.restart())

        self.house.run(main)


@pytest.fixture(params=["fake", pytest.param("real", marks=pytest.mark.lab)])
def host(request: pytest.FixtureRequest) -> Host:
    return Host(SimHarness() if request.param == "fake" else request.getfixturevalue("house"))


async def archive_of(name: str) -> AsyncIterator[bytes]:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        tar.addfile(tarfile.TarInfo(name))
    yield buffer.getvalue()


async def put(volumes: Volumes, file: str, *, overwrite: bool = False) -> None:
    async with volumes.stage(0) as staged:
        await staged.extract(archive_of(file))
        await staged.commit(ImportParams(name="data", labels={"team": "a"}, overwrite=overwrite))


async def files_in(volumes: Volumes, name: str = "data") -> list[str]:
    [volume] = await volumes.find(name)
    data = b"".join([chunk async for chunk in volumes.archive(volume)])
    with tarfile.open(fileobj=io.BytesIO(data)) as tar:
        return [entry.name.removeprefix("./") for entry in tar if entry.isfile()]


def test_files_move_to_a_new_volume(host: Host) -> None:
    async def scenario(volumes: Volumes) -> None:
        await put(volumes, "old")
        [volume] = await volumes.find("data")
        await volumes.move_files(volume, ImportParams(name="kept", labels={"team": "b"}))
        [kept] = await volumes.find("kept")
        assert (await files_in(volumes, "kept"), kept.labels) == (["old"], {"team": "b"})
        assert await volumes.is_empty(volume)
        for name in ("data", "kept"):
            await volumes.remove(name)

    host.run(scenario)


def test_import_replace_and_remove(host: Host) -> None:
    async def scenario(volumes: Volumes) -> None:
        await put(volumes, "first")
        [volume] = await volumes.find()
        assert (volume.name, volume.labels, volume.on_disk) == ("data", {"team": "a"}, True)
        assert await volumes.size(volume) > 0
        assert not await volumes.is_empty(volume)
        assert await volumes.find("dat") == []
        with pytest.raises(VolumeError, match="not empty"):
            await put(volumes, "second")
        assert await files_in(volumes) == ["first"]
        await put(volumes, "second", overwrite=True)
        assert await files_in(volumes) == ["second"]
        await volumes.remove("data")
        assert host.stored() == 0

    host.run(scenario)


@pytest.mark.lab
@pytest.mark.full
@pytest.mark.parametrize(("top", "expected"), [(None, (70, 71, 0o2770)), (".", (5, 6, 0o750))])
def test_the_root_keeps_its_owner_and_mode_unless_the_archive_has_it(house, top, expected) -> None:
    async def archive() -> AsyncIterator[bytes]:
        if top:
            entry = tarfile.TarInfo(top)
            entry.type, entry.uid, entry.gid, entry.mode = tarfile.DIRTYPE, *expected
            yield entry.tobuf()
        async for data in archive_of("second"):
            yield data

    async def scenario(volumes: Volumes) -> None:
        await put(volumes, "first")
        [volume] = await volumes.find("data")
        os.chown(volume.mountpoint, 70, 71)
        Path(volume.mountpoint).chmod(0o2770)
        async with volumes.stage(0) as staged:
            await staged.extract(archive(), volume)
            await staged.commit(ImportParams(name="data", overwrite=True))
        root = Path(volume.mountpoint).stat()
        assert (root.st_uid, root.st_gid, stat.S_IMODE(root.st_mode)) == expected
        assert await files_in(volumes) == ["second"]
        await volumes.remove("data")

    Host(house).run(scenario)


def test_foreign_writers_run_mount_writable_and_are_no_tasks(host: Host) -> None:
    async def scenario(volumes: Volumes) -> None:
        keys = []
        for name, cluster in (("task", "ours"), ("foreign", "theirs"), ("idle", "theirs")):
            body = host.house.body("serve")
            mounts = [
                {"Type": "volume", "Source": "data", "Target": "/data"},
                {"Type": "volume", "Source": "read", "Target": "/read", "ReadOnly": True},
            ]
            body["Labels"] = {**body.get("Labels", {}), CLUSTER_LABEL: cluster}
            body["HostConfig"] = {**body.get("HostConfig", {}), "Mounts": mounts}
            keys.append(await host.engine.create(name, body))
            if name != "idle":
                await host.engine.start(keys[-1])
        assert await volumes.foreign_writers("ours") == [ForeignWriter("data", "foreign")]
        for key in keys:
            await host.engine.remove(key)
        for volume in await volumes.find():
            await volumes.remove(volume.name)

    host.run(scenario)


def test_incremental_copy_changes_its_basis_only_in_the_commit(host: Host) -> None:
    async def scenario(volumes: Volumes) -> None:
        async with volumes.stage(0) as staged:
            await staged.extract(archive_of("old"))
            await staged.commit(ImportParams(name="copy"))
        await put(volumes, "first")
        [source], [basis] = await volumes.find("data"), await volumes.find("copy")
        assert await volumes.check_incremental() == await volumes.check_incremental(source) == ""
        async with volumes.stage(0) as staged:
            for kind in Pass:
                sender, receiver = link_pair()
                receiving = staged.receive(receiver, kind, basis if kind is Pass.PRECOPY else None)
                await asyncio.gather(volumes.send(source, sender, kind), receiving)
                if kind is Pass.PRECOPY:
                    await put(volumes, "second", overwrite=True)
            assert await files_in(volumes, "copy") == ["old"]
            await staged.commit(ImportParams(name="copy", overwrite=True))
        assert (await files_in(volumes, "copy"), host.stored()) == (["second"], 2)
        for name in ("data", "copy"):
            await volumes.remove(name)

    host.run(scenario)


def test_volume_of_a_container(host: Host) -> None:
    async def scenario(volumes: Volumes) -> None:
        mounts = {"Mounts": [{"Type": "volume", "Source": "data", "Target": "/empty"}]}
        body = host.house.body("serve", HostConfig=mounts, Labels={TASK_LABEL: "t1"})
        container = await host.engine.create("db", body)
        await host.engine.start(container)
        [volume] = await volumes.find("data")
        assert [(item.name, item.running, item.task_id) for item in volume.containers] == [("db", True, "t1")]
        assert await volumes.is_empty(volume)
        with pytest.raises(EngineError, match="in use"):
            await volumes.remove("data")
        await host.engine.remove(container)
        await volumes.remove("data")

    host.run(scenario)


def test_staging_is_hidden_and_cleaned_up(host: Host) -> None:
    async def scenario(volumes: Volumes) -> None:
        async with AsyncExitStack() as stack:
            with pytest.raises(VolumeError, match="free some space"):
                await stack.enter_async_context(volumes.stage(1 << 60))
            staged = await stack.enter_async_context(volumes.stage(0))
            await staged.extract(archive_of("file"))
            await volumes.remove_abandoned()
            assert (await volumes.find(), host.stored()) == ([], 1)
            await host.restart().remove_abandoned()
            assert host.stored() == 0

    host.run(scenario)
