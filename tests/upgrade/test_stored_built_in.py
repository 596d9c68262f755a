"""The built-in repository, scoped manifests and records of data that releases since 0.8.0 wrote are understood."""

import subprocess

import pytest
from msgspec.structs import replace

from swarmpy.adapters.volumes import copies, hostnames
from swarmpy.features.snapshots.adapter.restic import make_restic
from swarmpy.features.snapshots.streams.repository import manifests, read_manifest
from swarmpy.model.labels import lifecycle_hooks
from swarmpy.model.snapshots import host_of, within
from swarmpy.plan.cron import runs
from swarmpy.plan.releases import local_copies
from swarmpy.sim.checkers.invariants import check
from swarmpy.streams import backup_file
from tests.upgrade.release import BUILT_IN, DASHBOARD, passphrase, since


@pytest.fixture(params=list(BUILT_IN))
def version(request):
    return request.param


@pytest.fixture
def state(version, tmp_path):
    subprocess.run(["tar", "-xzf", BUILT_IN[version], "--no-same-owner", "-C", tmp_path], check=True)
    return backup_file.read((tmp_path / "cluster.backup").read_bytes(), passphrase(version)).state


def test_the_state_has_the_stacks_data_and_its_rollback(state):
    assert state.cluster.snapshots.repository.is_built_in
    assert [one.path.rpartition("/")[2] for one in state.bind_sources] == ["files"]
    names = {one.name for one in state.volumes} - {"ledger_rows", "staging_rows", "drafts"}
    assert sorted(map(len, names)) == [len("photos_db"), 64]
    [rollback] = [one for one in state.releases if one.data and one.stack == "photos"]
    assert (rollback.state, "photos_db" in str(rollback.data.volumes)) == ("succeeded", True)
    [route] = state.service_named("photos_web").view.routes
    assert (route.host, list(route.allow)) == ("photos.test", ["192.0.2.0/24"])
    assert check(state) == []


@pytest.mark.parametrize("version", since("0.9.0"))
def test_the_state_has_what_0_9_added(state):
    settings = state.stack_settings["ledger"]
    assert (settings.replicas, settings.suspended) == ({"ledger_worker": 0}, ("ledger_report",))
    route = settings.routes["ledger.test"]
    assert (route.service, route.replaces, route.options["deny"]) == ("ledger_web", True, ("192.0.2.7/32",))
    web = state.service_named("ledger_web").view
    assert [one.dotfiles for one in web.routes] == [True]
    assert lifecycle_hooks.POST_START in web.task_template.container.labels
    assert runs.schedule_of(state.service_named("ledger_report")).timezone == "Asia/Tokyo"
    passwords = state.service_named("ledger_db").initial_passwords
    assert (passwords.sources, list(passwords.digests)) == (("ledger_rows",), ["POSTGRES_PASSWORD"])
    assert "ledger" in state.compose_readings

    clone = state.clones["staging"]
    assert (clone.source, clone.is_isolated) == ("ledger", True)
    assert state.stack_settings["staging"].protections["staging.test"]["basic-auth"] == (clone.basic_auth,)
    assert (state.follows["tagged"].settings.follows_tags, state.follows["tagged"].tag) == (True, "v1.0")
    [ann] = [one for one in state.users if one.name == "ann"]
    assert [one.token for one in ann.sessions] == [ann.credentials[0].digest]
    assert [(one.host, one.is_dashboard) for one in state.certificates] == [(DASHBOARD, True)]


@pytest.mark.parametrize("version", since("0.9.0"))
def test_the_held_copy_on_disk_is_the_one_in_the_state(state, tmp_path):
    [hold] = local_copies.holds(state)
    copy = tmp_path / "drafts" / copies.DIRECTORY
    record = copies.read_record(copy)
    assert (hold.key[0], hold.number, "complete") == ("drafts", record.number, record.state)
    assert (copy / "_data/versions").read_text() == "1\n"


@pytest.mark.restic
@pytest.mark.root
async def test_a_stacks_snapshot_gives_back_each_kind_of_mount(state, version, tmp_path):
    restic = make_restic(tmp_path / "cache", "here")
    [location] = (tmp_path / "snapshots").iterdir()
    built_in = state.cluster.built_in.repository
    repository = replace(built_in, location=str(location))
    listed = manifests(await restic.snapshots(repository, host_of(state.cluster.id)))
    found = [await read_manifest(restic, repository, one.id) for one in listed]
    by_reason = {
        one.scope.reason if one.scope else "": one
        for one in found
        if not one.scope or one.scope.stack == "photos"
    }
    assert {"", "release", "request"} <= by_reason.keys()

    contents = []
    for number, volume in enumerate(by_reason["request"].volumes):
        target = tmp_path / f"restored{number}"
        own = replace(within(built_in, volume.directory), location=str(location / volume.directory))
        await restic.restore(own, volume.restic_id, str(target))
        contents += [path.read_text() for path in target.rglob("file")]
    assert sorted(contents) == ["albums\n", "db\n", "files\n"]
    if version in since("0.9.0"):
        stored = [one for path in tmp_path.glob("restored*/**/file") for one in hostnames.read(path.parent)]
        assert len(stored) == 3
        assert len({one.hostname for one in stored}) == 1, "each mount has the hostname of its one writer"
