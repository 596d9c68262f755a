"""Docker's requests that delete volumes spare the data of services."""

import json
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from swarmpy.api.proxy.volumes import ANONYMOUS_LABEL
from swarmpy.model.objects import VolumeUser
from swarmpy.model.streams.volumes import Mark
from swarmpy.plan.volumes.mounts import new_volume
from swarmpy.sim.fakes.volumes import SimVolumes, VolumeStorage
from swarmpy.state.changes import Put

USERS = {"needed": "web", "orphaned": "removed", "empty": "removed"}


@pytest.fixture
async def storage(rig):
    content = {"needed": b"", "orphaned": b"rows", "empty": b"", "mine": b"12", "made-up": b"345"}
    storage = VolumeStorage(content, {"mine": {"keep": "1"}, "made-up": {ANONYMOUS_LABEL: ""}})
    rig.server._context.volumes = SimVolumes(storage, SimpleNamespace(containers={}))
    template = {"ContainerSpec": {"Image": "db", "Mounts": [{"Source": "needed", "Target": "/data"}]}}
    await rig.create(TaskTemplate=template, Mode={"Replicated": {"Replicas": 0}})
    node_id = rig.local.view().node_id
    for name, service in USERS.items():
        record = new_volume(await rig.control.read_state(), name, node_id)
        rig.control.evolve([Put(replace(record, users=(VolumeUser(service, 1),)))])
        storage.marks[name] = Mark(at=1, node=node_id)
    return storage


@pytest.mark.parametrize(
    ("on_manager", "path", "reason"),
    [
        (True, "needed?force=1", "holds the data of service web"),
        (True, "orphaned", "may exist nowhere else"),
        (True, "orphaned?force=1", ""),
        (True, "empty", ""),
        (True, "mine", ""),
        (False, "empty?force=1", "on a manager"),
        (False, "mine", ""),
    ],
)
async def test_removal(rig, storage, on_manager, path, reason):
    if not on_manager:
        rig.local.become("active")
    status, body = await rig.call("DELETE", f"/v1.41/volumes/{path}")
    assert (status == 409) == bool(reason)
    assert not reason or reason in body["message"]


async def test_removal_says_which_other_node_has_the_volume(rig, storage):
    state = await rig.control.read_state()
    other = replace(state.nodes[rig.local.view().node_id], id="other")
    other = replace(other, description=replace(other.description, hostname="w9"))
    rig.control.evolve([Put(other), Put(new_volume(state, "remote", other.id))])
    status, body = await rig.call("DELETE", "/v1.41/volumes/remote")
    assert status == 404
    assert body["message"].startswith("get remote: no such volume"), "clients match the Engine's text"
    assert "it is on node w9: remove it with 'swarmpy volume rm remote'" in body["message"]
    _, body = await rig.call("DELETE", "/v1.41/volumes/unknown")
    assert "swarmpy" not in str(body)


@pytest.mark.parametrize(
    ("filters", "deleted"),
    [
        ({}, ["empty", "made-up", "mine"]),
        ({"label": ["keep=1"]}, ["mine"]),
        ({"label": ["keep="]}, []),
        ({"label!": ["keep"]}, ["empty", "made-up"]),
    ],
)
async def test_prune_skips_them_and_forgets_what_it_deletes(rig, storage, filters, deleted):
    sizes = {name: len(data) for name, data in storage.content.items()}
    _, body = await rig.call("POST", "/v1.41/volumes/prune", params={"filters": json.dumps(filters)})
    assert body == {"VolumesDeleted": deleted, "SpaceReclaimed": sum(sizes[name] for name in deleted)}
    assert storage.content.keys() == sizes.keys() - set(deleted)
    assert {item.name for item in (await rig.control.read_state()).volumes} == USERS.keys() - set(deleted)


@pytest.mark.parametrize(("everything", "deleted"), [("false", ["made-up"]), ("1", ["made-up", "mine"])])
async def test_newer_prune_takes_named_volumes_only_on_request(
    rig, storage, monkeypatch, everything, deleted
):
    async def versions(*_, **__):
        return "1.47", "1.24"

    monkeypatch.setattr(type(rig.server._context.engine), "versions", versions)
    rig.local.become("active")
    _, body = await rig.call(
        "POST", "/v1.47/volumes/prune", params={"filters": json.dumps({"all": [everything]})}
    )
    assert body["VolumesDeleted"] == deleted
