"""The snapshot repository, volume marks, contexts and file of notifications that releases wrote are understood."""

import subprocess

import pytest

from swarmpy.adapters.disk import FileDisk
from swarmpy.adapters.volumes import marks
from swarmpy.client import contexts
from swarmpy.features.images.adapter.store import FileBlobStore
from swarmpy.features.notifications.manager.journal import Journal
from swarmpy.features.snapshots.adapter.restic import make_restic
from swarmpy.features.snapshots.streams.cluster import load_images, load_state
from swarmpy.features.snapshots.streams.repository import manifests, read_manifest
from swarmpy.model import user_tokens
from swarmpy.model.objects import Repository
from swarmpy.model.snapshots import host_of, within
from swarmpy.plan.images import blob_sizes
from swarmpy.sim.checkers.invariants import check
from swarmpy.streams import backup_file
from tests.upgrade.release import BACKUPS, OTHER_FILES, passphrase
from tests.upgrade.stored_features import check_features_of_0_3


@pytest.fixture(scope="module", params=list(OTHER_FILES))
def version(request):
    return request.param


@pytest.fixture
def files(tmp_path, version):
    subprocess.run(["tar", "-xzf", OTHER_FILES[version], "--no-same-owner", "-C", tmp_path], check=True)
    return tmp_path


@pytest.fixture(scope="module")
def state(version):
    """That of the cluster that wrote the files."""
    return backup_file.read(BACKUPS[version].read_bytes(), passphrase(version)).state


def test_the_marks_of_a_moved_volume_say_where_its_data_is(files, state):
    nodes = {node.hostname: node.id for node in state.nodes}
    source, target = marks.read(files / "w1/_data"), marks.read(files / "m1/_data")
    assert (source.node, source.moved_to, source.moved_to_name) == (nodes["w1"], nodes["m1"], "m1")
    assert (target.node, target.moved_to) == (nodes["m1"], "")
    assert target.users == state.volume_on("notes", nodes["m1"]).users != ()


def test_a_context_has_the_token_of_its_user(files, state, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(files))
    context = contexts.load().get("prod")
    [user] = [one for one in state.users if one.name == "ci"]
    assert context.host.startswith("tcp://")
    assert [one.digest for one in user.credentials] == [user_tokens.digest(context.token.encode())]


async def test_a_manager_remembers_whom_it_told_of_lost_quorum(files, state):
    disk = FileDisk(files)
    try:
        outage = (await Journal.load(disk)).outage
    finally:
        disk.close()
    assert (outage.message.title, outage.told) == ("Quorum lost", tuple(one.id for one in state.receivers))


@pytest.mark.restic
@pytest.mark.root
async def test_a_snapshot_gives_back_its_state_image_and_volume(files, state, version):
    async def progress(_received):
        pass

    restic = make_restic(files / "cache", "here")
    repository = Repository(location=str(files / "repository"), password=passphrase(version))
    found = manifests(await restic.snapshots(repository, host_of(state.cluster.id)))
    [listed] = [one for one in found if "reason=release" not in one.tags]
    manifest = await read_manifest(restic, repository, listed.id)
    assert (manifest.swarmpy_version, manifest.errors) == (version, ())
    assert set(manifest.tags) >= set(listed.tags)

    saved = (await load_state(restic, repository, manifest.cluster)).state
    check_features_of_0_3(saved, version)
    assert check(saved) == []

    store, wanted = FileBlobStore(files / "images"), blob_sizes(saved.images)
    with store.hold():
        await load_images(restic, repository, manifest.cluster, wanted, store, progress)
    assert store.digests() == set(wanted) != set()

    [volume] = manifest.volumes
    assert (volume.name, volume.node_name) == ("notes", "m1")
    has_own_repository = bool(volume.directory)
    assert has_own_repository == (version != "0.3.0")
    await restic.restore(within(repository, volume.directory), volume.restic_id, str(files / "out"))
    restored = files / "out/_data/file"
    assert (restored.read_text(), restored.stat().st_mode & 0o777) == ("saved\n", 0o640)
