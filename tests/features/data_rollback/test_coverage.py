"""Which data a rollback returns without names, and when it refuses. No data stays behind unasked."""

import json
import re

import pytest
from msgspec.structs import replace

from swarmpy.features.data_rollback.plan.choice import restores_of
from swarmpy.features.snapshots.plan import moments
from swarmpy.features.snapshots.plan.selection import select, with_folder
from swarmpy.features.stacks.plan.releases import coverage
from swarmpy.model.errors import FailedPrecondition, PermissionDenied
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import (
    ForeignWriter,
    ImageVolume,
    Release,
    Repository,
    SnapshotScope,
    SnapshotSettings,
    StackGrants,
    User,
    VolumeUser,
)
from swarmpy.model.snapshots import Manifest, SavedVolume
from swarmpy.model.storage import MAX_BIND_BYTES
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.plan.access.commands import check_rolled_back
from swarmpy.plan.volumes import folders
from swarmpy.plan.volumes.mounts import new_volume
from swarmpy.state.changes import Put
from tests.plan.volumes.harness import SharingHarness, mount, stateful

NODE = "node-w1"
UPLOADS = mount("uploads")
BOUND = {"type": "none", "o": "bind", "device": "/srv/db"}
SETTINGS = SnapshotSettings(repository=Repository(location="/backups", password="secret"))


def bind(source, target="/b"):
    return {"Type": "bind", "Source": source, "Target": target}


def service(name, *mounts, image="app:1"):
    template = {"Placement": {"Constraints": ["node.hostname==w1"]}}
    raw = json.loads(stateful(name, mounts=list(mounts), image=image, template=template))
    raw["Labels"] |= {NAMESPACE_LABEL: name.partition("_")[0]}
    return json.dumps(raw)


def cluster(*services):
    """Run the services of a stack that was deployed from /home/shop."""
    h = SharingHarness()
    for text in services:
        h.deploy(text)
    h.settle()
    h.put(Put(Release(id="release", stack="shop", number=1, state="succeeded", project="/home/shop")))
    return h


def report_writer(h, name, writer):
    node = h.state.nodes[f"node-{name}"]
    h.put(Put(replace(node, description=replace(node.description, foreign_writers=(writer,)))))


def outcome(h, lacking=(), began_at=None, extra=()):
    """Return the names of what goes back if the snapshot has all but `lacking`, or why nothing does."""
    data = coverage.of_stack(h.state, "shop", {(name, NODE) for name in extra})
    stored = {key for key in data if key[0] not in lacking}
    reason = coverage.why_not_undoable(h.state, "shop", stored, began_at or h.now + 1)
    return reason or {key[0] for key in stored if not data[key].stays}


@pytest.mark.parametrize(
    "mounted",
    [
        bind("/home/shop/html"),
        bind("/home/shopping"),
        bind("/srv/media"),
        bind("/home/shop/backups"),
        bind("/home/shop/conf", "/etc/nginx/conf.d"),
        mount("db", **BOUND),
    ],
)
def test_every_folder_goes_back_and_none_may_be_lacking_unless_it_is_newer(mounted):
    name = mounted["Source"]
    h = cluster(service("shop_app", UPLOADS, mounted))
    assert outcome(h) == {"uploads", name}
    assert re.match(f"the snapshot lacks .* {name} of node w1", outcome(h, lacking=[name]))
    first_use = min(one.since for one in coverage.of_stack(h.state, "shop").values())
    assert outcome(h, lacking=[name], began_at=first_use) == {"uploads"}


def test_scratch_and_system_paths_stay_even_if_the_snapshot_has_them():
    h = cluster(service("shop_app", UPLOADS, bind("/srv/out", "/var/log/app"), bind("/var/run/docker.sock")))
    assert outcome(h) == outcome(h, extra=["/srv/out"]) == {"uploads"}


@pytest.mark.parametrize("mounted", [bind("/home/shop"), mount("all", o="bind", device="/home/shop")])
def test_the_projects_checkout_blocks_unless_it_is_only_read(mounted):
    assert "holds the project's own checkout" in outcome(cluster(service("shop_app", UPLOADS, mounted)))
    reader = service("shop_app", UPLOADS, mounted | {"ReadOnly": True})
    assert outcome(cluster(reader), lacking=[mounted["Source"]]) == {"uploads"}


@pytest.mark.parametrize(
    "other", [bind("/srv/state"), bind("/srv"), mount("other", o="bind", device="/srv/state")]
)
def test_a_folder_that_another_stack_writes_to_blocks(other):
    app = service("shop_app", UPLOADS, bind("/srv/state"))
    assert "service blog_app of another stack writes" in outcome(cluster(app, service("blog_app", other)))
    reader = service("blog_app", other | {"ReadOnly": True})
    assert outcome(cluster(app, reader)) == {"uploads", "/srv/state"}


def test_another_stacks_volume_that_is_only_read_stays():
    reader = service("shop_app", UPLOADS, mount("posts") | {"Target": "/posts", "ReadOnly": True})
    assert outcome(cluster(service("blog_app", mount("posts")), reader)) == {"uploads"}


def test_an_images_volume_that_its_slot_has_given_up_blocks():
    h = cluster(service("shop_app", UPLOADS))
    left = {"kept_for": ImageVolume("shop_app", "/state"), "left_by": (VolumeUser("shop_app", 1),)}
    h.put(Put(replace(new_volume(h.state, "old", NODE), **left)))
    assert "shop_app has a new volume in place of volume old" in outcome(h, extra=["old"])


def test_a_snapshot_of_a_volume_that_its_slot_had_just_left_returns_to_that_slot():
    """A slot may fail over while a return reads its snapshot, so that the undo has a volume without users."""
    h = cluster(service("shop_app", UPLOADS))
    kept_for, slots = ImageVolume("shop_app", "/spool"), (VolumeUser("shop_app", 1),)
    h.put(Put(replace(new_volume(h.state, "spool", "node-w1"), kept_for=kept_for, left_by=slots)))
    h.put(Put(replace(new_volume(h.state, "spool", "node-w2"), kept_for=kept_for, users=slots)))
    entry = SavedVolume(
        name="spool", node_id="node-w1", node_name="w1", restic_id="r", snapshot_id="s", taken_at=h.now
    )
    scope = SnapshotScope(reason="replaced", stack="shop", release=2)
    manifest = Manifest(id="s", cluster_id="c", taken_at=h.now, volumes=(entry,), scope=scope)
    assert moments.of_stack(h.state, "shop", manifest) == {("spool", "node-w2"): entry}
    assert not moments.of_stack(h.state, "shop", replace(manifest, scope=None))  # there it is an old copy


def test_network_storage_blocks_because_no_snapshot_has_it():
    remote = mount("nfs", type="nfs", o="addr=192.0.2.9", device=":/db")
    h = cluster(service("shop_app", UPLOADS), service("shop_files", remote))
    assert "the snapshot lacks volume nfs" in outcome(h, lacking=["nfs"])


@pytest.mark.parametrize(
    ("found", "left_out", "is_lacking"),
    [
        ({"size": 1}, None, False),
        ({"size": MAX_BIND_BYTES + 1}, "size", True),
        ({"options": {"type": "nfs4"}}, "remote", False),
        ({"on_disk": False}, "system", False),
    ],
)
def test_a_bound_volume_is_stored_as_a_bind_mount_is(found, left_out, is_lacking):
    h = cluster(service("shop_app", mount("db", **BOUND)))
    listed = LocalVolume(name="db", on_disk=False, options=BOUND)
    selection = select(h.state, SETTINGS, {NODE: [with_folder(listed, LocalVolume(name="/srv/db", **found))]})
    assert (selection.left_out.get(("db", NODE)), bool(selection.volumes)) == (left_out, not left_out)
    assert bool(selection.errors) == is_lacking


def test_only_a_spec_can_choose_the_folder_that_a_restore_writes_to_on_another_node():
    h = cluster(service("shop_app", mount("db", **BOUND)))
    volume = h.state.volume_on("db", NODE)
    assert folders.options_on(h.state, volume, "node-w2") == BOUND
    claimed = replace(volume, options=BOUND | {"device": "/opt/other"})
    assert folders.options_on(h.state, claimed, "node-w2") == {}
    assert folders.options_on(h.state, claimed, NODE) == claimed.options


def test_a_deployer_rolls_back_only_a_bind_source_that_its_stack_uses_alone_with_a_grant():
    h = cluster(
        service("shop_app", bind("/srv/a", "/a"), bind("/srv/b")), service("blog_app", bind("/srv/b"))
    )
    user = User(id="ci", name="ci", role="deployer", stacks=("shop",))
    with pytest.raises(PermissionDenied):
        check_rolled_back(h.state, user, "shop", "/srv/a")
    h.put(Put(StackGrants(id="shop", grants=("bind=/srv/a", "bind=/srv/b", "bind=/srv/unused"))))
    check_rolled_back(h.state, user, "shop", "/srv/a")
    for path in ("/srv/b", "/srv/unused"):
        with pytest.raises(PermissionDenied):
            check_rolled_back(h.state, user, "shop", path)


@pytest.mark.parametrize(
    ("mounted", "written"),
    [(UPLOADS, "uploads"), (bind("/srv/db"), "/srv/db"), (mount("db", **BOUND), "/srv/db")],
)
def test_a_return_is_refused_at_once_while_a_plain_container_writes_to_the_data(mounted, written):
    h = cluster(service("shop_app", mounted))
    name = mounted["Source"]
    stored = {"restic_id": "r", "snapshot_id": "s", "taken_at": 1}
    entries = {(name, NODE): SavedVolume(name=name, node_id=NODE, node_name="w1", **stored)}
    report_writer(h, "w2", ForeignWriter(written, "elsewhere"))
    assert [one.name for one in restores_of(h.state, entries)] == [name]
    report_writer(h, "w1", ForeignWriter(written, "side"))
    with pytest.raises(FailedPrecondition, match=r"container side on node w1 .*'docker stop side'"):
        restores_of(h.state, entries)
