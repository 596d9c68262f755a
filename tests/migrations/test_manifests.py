"""The entries of a manifest that names no stacks get theirs when it is read."""

import subprocess

import pytest
from msgspec.structs import replace

from swarmpy.features.snapshots.adapter.restic import make_restic
from swarmpy.features.snapshots.streams.repository import manifests, read_manifest
from swarmpy.model.snapshots import host_of
from swarmpy.streams import backup_file
from tests.upgrade.release import BUILT_IN, passphrase


@pytest.mark.restic
async def test_a_named_volume_in_a_manifest_of_0_8_gets_its_stack(tmp_path):
    subprocess.run(["tar", "-xzf", BUILT_IN["0.8.0"], "--no-same-owner", "-C", tmp_path], check=True)
    state = backup_file.read((tmp_path / "cluster.backup").read_bytes(), passphrase("0.8.0")).state
    restic = make_restic(tmp_path / "cache", "here")
    [location] = (tmp_path / "snapshots").iterdir()
    repository = replace(state.cluster.built_in.repository, location=str(location))
    listed = manifests(await restic.snapshots(repository, host_of(state.cluster.id)))
    key = next(one.id for one in listed if "reason=request" in one.tags)

    assert [one.stack for one in (await read_manifest(restic, repository, key)).volumes] == [None] * 3
    converted = await read_manifest(restic, repository, key, state)
    assert {one.name: one.stack for one in converted.volumes if one.stack != ""} == {"photos_db": "photos"}
