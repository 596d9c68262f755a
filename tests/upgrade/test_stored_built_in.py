"""The built-in repository, scoped manifests and records of data that releases since 0.8.0 wrote are understood."""

import subprocess

import pytest
from msgspec.structs import replace

from swarmpy.features.snapshots.adapter.restic import make_restic
from swarmpy.features.snapshots.streams.repository import manifests, read_manifest
from swarmpy.model.snapshots import host_of, within
from swarmpy.sim.checkers.invariants import check
from swarmpy.streams import backup_file
from tests.upgrade.release import BUILT_IN, passphrase


@pytest.fixture(params=list(BUILT_IN))
def state(request, tmp_path):
    subprocess.run(["tar", "-xzf", BUILT_IN[request.param], "--no-same-owner", "-C", tmp_path], check=True)
    return backup_file.read((tmp_path / "cluster.backup").read_bytes(), passphrase(request.param)).state


def test_the_state_has_the_stacks_data_and_its_rollback(state):
    assert state.cluster.snapshots.repository.is_built_in
    assert [one.path.rpartition("/")[2] for one in state.bind_sources] == ["files"]
    assert sorted(len(one.name) for one in state.volumes) == [len("photos_db"), 64]
    [rollback] = [one for one in state.releases if one.data]
    assert (rollback.state, "photos_db" in str(rollback.data.volumes)) == ("succeeded", True)
    [route] = state.service_named("photos_web").view.routes
    assert (route.host, list(route.allow)) == ("photos.test", ["192.0.2.0/24"])
    assert check(state) == []


@pytest.mark.restic
@pytest.mark.root
async def test_a_stacks_snapshot_gives_back_each_kind_of_mount(state, tmp_path):
    restic = make_restic(tmp_path / "cache", "here")
    [location] = (tmp_path / "snapshots").iterdir()
    built_in = state.cluster.built_in.repository
    repository = replace(built_in, location=str(location))
    listed = manifests(await restic.snapshots(repository, host_of(state.cluster.id)))
    found = [await read_manifest(restic, repository, one.id) for one in listed]
    by_reason = {one.scope.reason if one.scope else "": one for one in found}
    assert {"", "release", "request"} <= by_reason.keys()

    contents = []
    for number, volume in enumerate(by_reason["request"].volumes):
        target = tmp_path / f"restored{number}"
        own = replace(within(built_in, volume.directory), location=str(location / volume.directory))
        await restic.restore(own, volume.restic_id, str(target))
        contents += [path.read_text() for path in target.rglob("file")]
    assert sorted(contents) == ["albums\n", "db\n", "files\n"]
