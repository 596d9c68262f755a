"""The gateway with real restic and rclone. The node's side uses nothing but the repository that it is sent."""

import hashlib
import os
import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path

import aiohttp
import pytest
from msgspec.structs import replace

from swarmpy.features.snapshots.adapter.restic import make_restic, process, rclone, session
from swarmpy.features.snapshots.port.gateway import Grant
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.features.snapshots.streams.repository import write_file
from swarmpy.model.objects import Repository
from swarmpy.model.snapshots import TAG, within
from tests import restic_servers as servers
from tests.cli.ssh.server import write_script
from tests.features.snapshots.gateway_rig import OTHER, OWN, TAGGED, VERSIONS, Nodes, files
from tests.features.snapshots.repositories import KINDS, SERVERS

pytestmark = [pytest.mark.restic, pytest.mark.full]


@pytest.fixture
def nodes(tmp_path):
    return Nodes(tmp_path)


@pytest.fixture
async def storage(nodes, tmp_path):
    await nodes.manager.init(created := servers.path_repository(tmp_path))
    return created


async def ask(sent, method, path, body=None):
    """Make one request of the REST protocol, and return its status and content."""
    url = aiohttp.client.URL(sent.location.removeprefix("rest:") + path, encoded=True)
    async with aiohttp.request(method, url, data=body) as reply:
        return reply.status, await reply.read()


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("kind", KINDS)
async def test_a_volume_comes_back(kind, version, nodes, tmp_path, monkeypatch):
    if version == "recent":
        monkeypatch.setattr(process, "PATH", f"{servers.TOOLS}:{process.PATH}")
    with SERVERS[kind](tmp_path) as storage:
        await nodes.manager.init(storage)
        await nodes.manager.gateway.check(storage)
        assert await nodes.manager.gateway.repositories(storage, "cluster") == {}
        first = await nodes.save(storage)
        (nodes.data / "file").write_bytes(content := os.urandom(100_000))
        nodes.worker = make_restic(tmp_path / "no cache", "w1")
        second = await nodes.save(storage, parent=first)

        found = await nodes.repositories(storage)
        assert [*await found.forget([first]), *await found.prune(found.directories)] == []
        assert [item.id for item in (await nodes.repositories(storage)).snapshots()] == [second]
        assert await nodes.restored(Grant(storage, OWN, restore=second)) == content
        chunks = nodes.manager.dump(within(storage, OWN), second, "/_data/file")
        assert b"".join([chunk async for chunk in chunks]) == content, "the cluster's password opens it"

        old = await nodes.manager.backup(storage, str(nodes.data.parent), "_data", **TAGGED)
        async with nodes.manager.gateway.extract(storage, old.id, "copy", 1 << 62) as grant:
            assert grant.storage == storage, "it is too large for the manager's disk"
            assert await nodes.restored(grant) == content
        assert not await rclone.output(storage, "scratch", "lsf", "--recursive", "--files-only")


async def test_while_it_saves_a_node_can_only_add_to_its_own_volume(nodes, storage):
    await write_file(nodes.manager, storage, "cluster.backup", b"the CA key", "ours", (TAG, "cluster"))
    await nodes.save(storage, OTHER)
    await nodes.save(storage)
    before, own = files(storage), files(storage, OWN)
    paths = {name: f"data/{name[8:]}" if name.startswith("data/") else name for name in own}
    async with nodes.granted(Grant(storage, OWN)) as sent:
        assert sent == Repository(location=sent.location, password=sent.password)
        assert storage.password not in sent.location + sent.password
        readable = set()
        for name, path in paths.items():
            if (await ask(sent, "GET", path))[1] == own[name]:
                readable.add(name)
            assert (await ask(sent, "DELETE", path))[0] == 403
            assert (await ask(sent, "POST", path, b"other content"))[0] == 403
            assert (await ask(sent, "POST", path))[0] == 403
        hidden = own.keys() - readable
        assert sorted(name.partition("/")[0] for name in hidden) == ["data", "keys"]
        assert sum(len(own[name]) for name in readable) < 10_000, "the file's content is in none of them"

        up = "../" * len(OWN.split("/"))
        for path in ("", f"{up}config", f"{up}{OTHER}/config", "..%2fw2/config", "../1/config"):
            assert (await ask(sent, "GET", path))[0] == 403
        assert (await ask(sent, "POST", f"keys/{hashlib.sha256(b'key').hexdigest()}", b"key"))[0] == 403
        anonymous = replace(sent, location="rest:http://" + sent.location.partition("@")[2])
        assert (await ask(anonymous, "GET", "config"))[0] == 401

        lock = f"locks/{hashlib.sha256(b'lock').hexdigest()}"
        assert (await ask(sent, "POST", lock, b"lock"))[0] == 200
    assert files(storage) == before, "nothing has changed, and the lock is gone"
    for directory in ("", OWN):
        with pytest.raises(ResticError, match="wrong password"):
            await nodes.worker.identify(replace(within(storage, directory), password=sent.password))


async def test_while_it_restores_a_node_can_only_read(nodes, storage):
    first, second = await nodes.save(storage), await nodes.save(storage)
    before = files(storage)
    async with nodes.granted(Grant(storage, OWN, restore=second)) as sent:
        assert [item.id for item in await nodes.worker.snapshots(sent)] == [second]
        assert (await ask(sent, "GET", f"snapshots/{first}"))[0] == 404
        for kind in ("data", "index", "locks", "snapshots"):
            assert (await ask(sent, "POST", f"{kind}/{hashlib.sha256(b'new').hexdigest()}", b"new"))[0] == 403
        assert (await ask(sent, "DELETE", f"snapshots/{second}"))[0] == 403
    assert files(storage) == before


async def test_a_snapshot_of_the_main_repository_is_read_from_a_copy_with_another_key(nodes, storage):
    await write_file(nodes.manager, storage, "cluster.backup", b"the CA key", "ours", (TAG, "cluster"))
    saved = await nodes.manager.backup(storage, str(nodes.data.parent), "_data", **TAGGED)
    before = files(storage)
    async with nodes.manager.gateway.extract(storage, saved.id, "copy", saved.size) as grant:
        assert await nodes.restored(grant) == (nodes.data / "file").read_bytes()
        assert len(await nodes.manager.snapshots(within(grant.storage, grant.directory))) == 1
        async with nodes.granted(grant) as sent:
            assert await nodes.worker.master_key(sent) != await nodes.manager.master_key(storage)
        assert files(storage) == before, "credentials that only read are enough"
    assert not Path(grant.storage.location, grant.directory).exists()


async def test_a_damaged_second_copy_of_the_data_stops_the_prune_of_that_volume_only(
    nodes, storage, tmp_path
):
    await nodes.save(storage, OTHER)
    async with nodes.granted(Grant(storage, OWN)) as sent:
        await nodes.worker.identify(sent)
    twin = replace(storage, location=str(tmp_path / "twin"))
    subprocess.run(["cp", "-a", Path(storage.location, OWN), twin.location], check=True)
    good = await nodes.save(storage)
    await make_restic(tmp_path / "another cache").backup(twin, str(nodes.data.parent), "_data", **TAGGED)
    async with nodes.granted(Grant(storage, OWN)) as sent:
        for name, content in files(twin).items():
            if name.startswith(("data/", "index/")):
                path = f"{name.partition('/')[0]}/{name.rpartition('/')[2]}"
                assert (await ask(sent, "POST", path, content))[0] == 200
    pack = max(
        (name for name in files(twin) if name.startswith("data/")), key=lambda key: len(files(twin)[key])
    )
    with Path(storage.location, OWN, pack).open("r+b") as file:
        file.write(bytes(100))
    before = files(storage, OWN)
    (error,) = await (found := await nodes.repositories(storage)).prune(found.directories)
    assert error.startswith(OWN)
    assert files(storage, OWN) == before
    assert f"snapshots/{good}" in before


async def test_a_new_password_reaches_the_volumes(nodes, storage):
    key = await nodes.save(storage)
    await nodes.manager.change_password(storage, "another password")
    changed = replace(storage, password="another password")
    for _ in range(2):
        assert await (await nodes.repositories(changed)).change_password(storage.password) == []
    assert [item.id for item in await nodes.manager.snapshots(within(changed, OWN))] == [key]
    with pytest.raises(ResticError, match="wrong password"):
        await nodes.manager.identify(within(storage, OWN))


async def test_storage_that_is_gone_is_an_error_and_nothing_is_created(nodes, storage, tmp_path):
    await nodes.save(storage)
    Path(storage.location).rename(tmp_path / "unmounted")
    with pytest.raises(ResticError, match="no repository"):
        await nodes.manager.gateway.repositories(storage, "cluster")
    async with nodes.granted(Grant(storage, OWN)) as sent:
        assert (await ask(sent, "GET", "config"))[0] == 403
    assert "cannot create" in nodes.access.error
    assert not Path(storage.location).exists()


async def test_a_file_that_is_too_large_is_refused_and_the_session_goes_on(nodes, storage, monkeypatch):
    monkeypatch.setattr(session, "MAX_FILE_BYTES", 1000)
    async with nodes.granted(Grant(storage, OWN)) as sent:
        for size, status in ((1_000_000, 403), (1000, 200)):
            path = f"data/{hashlib.sha256(bytes(size)).hexdigest()}"
            assert (await ask(sent, "POST", path, bytes(size)))[0] == status
    assert "File too large" in nodes.access.error


@pytest.mark.s3
async def test_a_listing_that_fails_is_not_an_empty_one(nodes, tmp_path):
    with servers.s3_server(tmp_path) as storage:
        await nodes.manager.init(storage)
        wrong = replace(storage, env=storage.env | {"AWS_SECRET_ACCESS_KEY": "wrong-secret"})
        with pytest.raises(ResticError, match="rclone: ") as error:
            await nodes.manager.gateway.repositories(wrong, "cluster")
    assert "wrong-secret" not in str(error.value)


@pytest.mark.parametrize(
    ("location", "remote", "settings"),
    [
        ("s3:https://host:9000/bucket/a%20b/", ":s3:bucket/a b", {"ENDPOINT": "https://host:9000"}),
        ("s3:http://[::1]:9000/bucket", ":s3:bucket", {"ENDPOINT": "http://[::1]:9000"}),
        ("s3://host/bucket/a%20b", ":s3:bucket/a%20b", {"ENDPOINT": "https://host", "PROVIDER": "Other"}),
        ("s3:s3.amazonaws.com/bucket", ":s3:bucket", {"ENDPOINT": None, "PROVIDER": "AWS"}),
        ("s3:s3.eu-west-1.amazonaws.com/bucket", ":s3:bucket", {"REGION": "eu-west-1"}),
        ("sftp:a@b@host:backups:1", ":sftp:backups:1", {"USER": "a@b", "PORT": "22"}),
        ("sftp://host:23/relative", ":sftp:relative", {"USER": "root", "PORT": "23"}),
        ("sftp://user@[::1]//absolute/", ":sftp:/absolute", {"HOST": "[::1]"}),
        ("/mnt/a:b", "/mnt/a:b", {}),
    ],
)
def test_rclone_is_sent_where_restic_goes(location, remote, settings):
    with ExitStack() as stack:
        found, env = rclone.configure(stack, Repository(location=location, password="x", env=servers.S3_ENV))
    prefix = f"RCLONE_{location.partition(':')[0].upper()}_"
    assert (found, {key: env.get(prefix + key) for key in settings}) == (remote, settings)


@pytest.mark.timeout(300)
async def test_a_volume_is_stored_although_rclone_waits_a_minute_for_the_cpu(
    nodes, storage, tmp_path, monkeypatch
):
    delayed = f'[ "$1" != serve ] || sleep 65; exec {shutil.which("rclone")} "$@"'
    write_script(tmp_path / "bin/rclone", delayed)
    monkeypatch.setattr(rclone, "PATH", f"{tmp_path}/bin:{rclone.PATH}")
    saved = await nodes.save(storage)
    assert saved in (await nodes.manager.gateway.repositories(storage, "cluster"))[OWN].snapshots
