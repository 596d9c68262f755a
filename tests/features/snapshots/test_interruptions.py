"""Whatever write was interrupted, earlier snapshots restore and the next succeeds. With real restic and rclone."""

import asyncio
import hashlib
import io
import os
import shutil
from pathlib import Path

import pytest
from msgspec.structs import replace

from swarmpy.features.snapshots.adapter.restic import make_restic, process, rclone
from swarmpy.features.snapshots.port.gateway import Grant
from tests import restic_servers as servers
from tests.features.snapshots.gateway_rig import OTHER, OWN, VERSIONS, Nodes, files
from tests.features.snapshots.repositories import KINDS, SERVERS
from tests.features.snapshots.sftp_link import linked_sftp

pytestmark = [pytest.mark.restic, pytest.mark.full]


@pytest.fixture(params=VERSIONS)
def nodes(request, tmp_path, monkeypatch):
    if request.param == "recent":
        for module in (process, rclone):
            monkeypatch.setattr(module, "PATH", f"{servers.TOOLS}:{module.PATH}")
    return Nodes(tmp_path)


@pytest.fixture
async def storage(nodes, tmp_path):
    await nodes.manager.init(created := servers.path_repository(tmp_path))
    return created


async def repair(nodes, storage):
    assert await (await nodes.repositories(storage)).repair(lambda _: None) == []


async def assert_restores(nodes, storage, snapshot, content):
    nodes.worker = make_restic(nodes.directory / os.urandom(4).hex(), "w1")
    hidden = await nodes.manager.gateway.damaged_indexes(storage, OWN)
    assert await nodes.restored(Grant(storage, OWN, snapshot, hidden)) == content


async def assert_sound(nodes, storage):
    found = await nodes.repositories(storage)
    assert [*await found.check(lambda *_: None, (1, 1)), *await found.prune(found.directories)] == []


async def names(storage, directory):
    listing = await rclone.output(storage, directory, "lsf", "--recursive", "--files-only")
    return sorted((listing or b"").decode().split())


@pytest.mark.parametrize("kind", KINDS)
async def test_half_written_files_of_every_kind_block_nothing(kind, nodes, tmp_path):
    with SERVERS[kind](tmp_path) as storage:
        await nodes.manager.init(storage)
        first = await nodes.save(storage)
        content = (nodes.data / "file").read_bytes()
        async with rclone.serving(storage) as server:
            for folder in ("data", "index", "snapshots", "locks"):
                for length in (0, 10, 100):
                    whole = os.urandom(200)
                    path = f"{OWN}/{folder}/{hashlib.sha256(whole).hexdigest()}"
                    await server.write(path, io.BytesIO(whole[:length]))
        before = await names(storage, OWN)
        await assert_restores(nodes, storage, first, content)
        assert await names(storage, OWN) == before, "a restore only reads"

        await repair(nodes, storage)
        kept = [name.partition("/")[0] for name in await names(storage, f"{OWN}/damaged")]
        assert kept == sorted(3 * ["index", "locks", "snapshots"])
        (nodes.data / "file").write_bytes(b"new")
        second = await nodes.save(storage, parent=first)
        await assert_sound(nodes, storage)
        await assert_restores(nodes, storage, first, content)
        await assert_restores(nodes, storage, second, b"new")


@pytest.mark.ssh
async def test_a_backup_whose_link_was_cut_leaves_nothing_behind(nodes, tmp_path):
    async with linked_sftp(tmp_path) as link:
        storage = link.storage
        await nodes.manager.init(storage)
        first = await nodes.save(storage)
        content = (nodes.data / "file").read_bytes()
        (nodes.data / "file").write_bytes(changed := os.urandom(3_000_000))
        link.budget = 1_000_000
        saving = asyncio.create_task(nodes.save(storage))
        await link.cut.wait()
        saving.cancel()
        await asyncio.wait([saving])
        link.budget = float("inf")
        assert await names(storage, f"{OWN}/uploads")

        await assert_restores(nodes, storage, first, content)
        repository = replace(storage, location=f"{storage.location}/{OWN}")
        for lock in await nodes.manager.locks(repository):
            await nodes.manager.unlock(repository, lock)
        await repair(nodes, storage)
        assert await names(storage, f"{OWN}/uploads") == await names(storage, f"{OWN}/damaged") == []
        await assert_restores(nodes, storage, await nodes.save(storage, parent=first), changed)


async def test_the_index_of_a_stored_snapshot_is_rebuilt_even_if_the_first_repair_fails(nodes, storage):
    first = await nodes.save(storage)
    await repair(nodes, storage)
    (index,) = Path(storage.location, OWN).glob("index/*")
    os.truncate(index, 50)
    await repair(nodes, replace(storage, password="restic cannot rebuild with this"))
    assert not files(storage, f"{OWN}/index")
    await repair(nodes, storage)
    await assert_restores(nodes, storage, first, (nodes.data / "file").read_bytes())


async def test_a_repository_whose_creation_was_interrupted_is_created_again(nodes, storage):
    root = Path(storage.location)
    for directory in (OWN, OTHER):
        shutil.copytree(root / "keys", root / directory / "keys")
    (root / "config").unlink()
    await nodes.manager.gateway.discard_unfinished(storage)
    await nodes.manager.init(storage)
    shutil.copy(root / "config", root / OTHER)  # as after a second `init`: the first key does not fit

    await repair(nodes, storage)
    for directory in (OWN, OTHER):
        await nodes.save(storage, directory)
    assert [len(list((root / directory).glob("keys/*"))) for directory in ("", OWN, OTHER)] == [1, 1, 1]


async def test_a_repository_with_data_keeps_its_keys_although_it_does_not_open(nodes, storage):
    await nodes.save(storage)
    for kind in ("snapshots", "index"):
        shutil.rmtree(Path(storage.location, OWN, kind))
    before = files(storage)
    await repair(nodes, replace(storage, password="another password"))
    assert files(storage) == before
