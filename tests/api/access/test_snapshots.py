"""What a deployer may do with snapshots: take, list and restore those of its own volumes."""

import json

import msgspec
import pytest

from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.model.errors import PermissionDenied
from swarmpy.model.objects import (
    Release,
    ReleaseData,
    Repository,
    SnapshotScope,
    SnapshotSettings,
    VolumeRestore,
    VolumeUser,
)
from swarmpy.model.snapshots import Manifest, ResticSnapshot, SavedVolume, host_of
from swarmpy.plan.volumes.mounts import new_volume
from swarmpy.state.changes import Put
from tests.api import server
from tests.api.access.calls import accepted
from tests.api.access.conftest import deploy, service
from tests.plan.leader import admit

SNAPSHOTS = "/swarmpy/v1/snapshots"


class Stored:
    """A repository with a snapshot of the cluster, and one of each stack."""

    def __init__(self, state):
        node = next(iter(state.nodes))
        entries = tuple(
            SavedVolume(
                name=name, node_id=node.id, node_name="", restic_id="a" * 64, snapshot_id="all", taken_at=1
            )
            for name in ("shop_data", "billing_data", "/srv/billing")
        )
        scopes = [None] + [
            SnapshotScope(reason="release", stack=stack, volumes=((f"{stack}_data", node.id),))
            for stack in ("shop", "billing")
        ]
        self.manifests = {
            str(number) * 64: Manifest(
                id=f"snapshot{number}",
                cluster_id=state.cluster.id,
                taken_at=number + 1,
                volumes=entries,
                errors=("volume billing_logs failed",),
                scope=scope,
            )
            for number, scope in enumerate(scopes)
        }

    def in_cluster(self, _control):
        return self

    async def snapshots(self, _repository, _host=""):
        return [
            ResticSnapshot(id=key, time=one.taken_at, host=host_of(one.cluster_id), tags=one.tags)
            for key, one in self.manifests.items()
        ]

    async def dump(self, _repository, key, _path):
        yield msgspec.json.encode(self.manifests[key])


@pytest.fixture
async def stored(team, monkeypatch):
    accepted(await deploy(team.admin, Services=[service("shop_db")]))
    settings = SnapshotSettings(repository=Repository(location="/billing-backups", password="secret"))
    await team.admin.control.submit(c.ConfigureSnapshots(settings=settings))
    state = team.state
    volumes = [
        msgspec.structs.replace(
            new_volume(state, f"{stack}_data", next(iter(state.nodes)).id),
            users=(VolumeUser(f"{stack}_db", 1),),
        )
        for stack in ("shop", "billing")
    ]
    team.admin.control.current = state.with_changes(list(map(Put, volumes)), state.version + 1, state.at)
    monkeypatch.setattr(server, "restic", lambda: Stored(state))
    return team


async def test_a_deployer_takes_and_sees_only_snapshots_of_its_own_stack(stored):
    started = [
        await stored.ci.call("POST", SNAPSHOTS + query) for query in ("", "?stack=billing", "?verify=1")
    ]
    assert [status for status, _ in started] == [403, 404, 403]
    assert (await stored.guest.call("POST", f"{SNAPSHOTS}?stack=shop"))[0] == 403
    own = (await stored.ci.call("POST", f"{SNAPSHOTS}?stack=shop"))[1]["id"]
    other = (await stored.admin.call("POST", f"{SNAPSHOTS}?stack=billing"))[1]["id"]
    assert [(await stored.ci.call("GET", f"{SNAPSHOTS}/{key}"))[0] for key in (own, other)] == [200, 404]
    _, listed = await stored.ci.call("GET", SNAPSHOTS)
    assert {one["id"] for one in listed["snapshots"]} == {"snapshot0", "snapshot1", own}
    assert [one["name"] for one in listed["volumes"]] == ["shop_data"]
    assert "billing" not in json.dumps(listed)
    assert (await stored.run("swarmpy", stored.ci, "snapshot", "ls"))[0] == 0


@pytest.mark.parametrize(
    "words",
    [
        ("restore", "--overwrite", "billing_data"),
        ("restore", "--as", "shop_copy", "billing_data"),
        ("restore", "--overwrite", "--as", "billing_data", "shop_data"),
        ("restore", "--overwrite", "/srv/billing"),
        ("restore", "--cluster", "other", "shop_data"),
        ("restore", "--cancel", "billing_data"),
        ("rm", "shop_data"),
        ("password",),
        ("configure",),
        ("configure", "--disable"),
    ],
)
async def test_the_rest_stays_with_admins(stored, words):
    before = stored.state
    code, output = await stored.run("swarmpy", stored.ci, "snapshot", *words)
    assert (code, stored.state is before) == (1, True)
    assert "admin" in output or "grant" in output


async def test_an_error_names_no_volume_of_another_stack(stored):
    _, output = await stored.run("swarmpy", stored.ci, "snapshot", "restore", "shop_date")
    assert "has no volume shop_date (it has shop_data)" in output


@pytest.mark.parametrize("name", ["shop_data", "billing_data", "/srv/shop"])
async def test_the_leader_checks_each_volume_of_a_restore_and_of_a_rollback(stored, name):
    node_id = next(iter(stored.state.nodes)).id
    restore = VolumeRestore(id="restore", snapshot="a" * 64, taken_at=1, name=name, target=node_id)
    release = Release(id="back", stack="shop", steps=b"x", data=ReleaseData(volumes=(restore,)))
    for command in (
        c.RestoreVolumes(node_id=node_id, restores={name: restore}),
        c.StartRelease(release=release),
    ):
        attempt = stored.state.at, stored.state, command, {}, Caller(user_id="ci", user="ci")
        if name == "shop_data":
            assert admit(*attempt)[0]
        else:
            with pytest.raises(PermissionDenied):
                admit(*attempt)
