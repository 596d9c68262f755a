"""Which data a rollback returns without names, and when it refuses. A database never stays behind."""

import json
import sqlite3
from contextlib import closing

import pytest
from msgspec.structs import replace

from swarmpy.adapters.linux.bind_sources import HostBindSources
from swarmpy.features.snapshots.plan.selection import select, with_folder
from swarmpy.model import commands as c
from swarmpy.model.errors import PermissionDenied
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import (
    Release,
    Repository,
    Snapshot,
    SnapshotScope,
    SnapshotSettings,
    StackGrants,
    User,
)
from swarmpy.model.storage import MAX_BIND_BYTES
from swarmpy.model.streams.bind_sources import Source
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.plan.access.commands import check_rolled_back
from swarmpy.plan.releases import coverage
from swarmpy.plan.volumes import folders
from swarmpy.state.changes import Put
from tests.plan.volumes.harness import SharingHarness, mount, stateful

NODE = "node-w1"
UPLOADS = mount("uploads")
SQLITE = Source(kind="directory", databases=("db.sqlite3",))
CODE = Source(kind="directory", has_code=True)
BOUND = {"type": "none", "o": "bind", "device": "/srv/db"}
SETTINGS = SnapshotSettings(repository=Repository(location="/backups", password="secret"))


def bind(source, target="/b"):
    return {"Type": "bind", "Source": source, "Target": target}


def service(name, *mounts, image="app:1"):
    template = {"Placement": {"Constraints": ["node.hostname==w1"]}}
    raw = json.loads(stateful(name, mounts=list(mounts), image=image, template=template))
    raw["Labels"] |= {NAMESPACE_LABEL: name.partition("_")[0]}
    return json.dumps(raw)


def cluster(*services, found=None):
    """Run the services. The stack's project is in /project, and the node has `found` its folders to have."""
    h = SharingHarness()
    for text in services:
        h.deploy(text)
    h.settle()
    inside = tuple(one.path for one in h.state.bind_sources if one.path.startswith("/project/"))
    h.put(Put(Release(id="release", stack="shop", number=1, state="succeeded", project_folders=inside)))
    h.submit(c.ReportFolders(sources={NODE: found or {}}))
    return h


def outcome(h, lacking=(), began_at=None):
    """Return the names of what goes back if the snapshot has all but `lacking`, or why nothing does."""
    data = coverage.of_stack(h.state, "shop")
    stored = {key for key in data if key[0] not in lacking}
    reason = coverage.why_not_undoable(h.state, "shop", stored, began_at or h.now + 1)
    return reason or {key[0] for key in stored if not data[key].stays}


@pytest.mark.parametrize(
    ("mounted", "found", "returns"),
    [
        (bind("/project/data"), SQLITE, True),
        (bind("/project/media"), None, True),
        (bind("/srv/state"), SQLITE, True),
        (bind("/srv/pg", "/var/lib/postgresql/data"), None, True),
        (bind("/srv/media"), None, False),
        (bind("/project/src"), CODE, False),
        (bind("/project/logs"), None, False),
        (bind("/project/out", "/var/log/app"), None, False),
        (bind("/project/run", "/run/app"), None, False),
        (bind("/project/backups"), SQLITE, False),
        (bind("/project/conf", "/etc/nginx/conf.d"), None, False),
        (mount("db", **BOUND), None, True),
        (mount("db", **BOUND), CODE, False),
    ],
)
def test_a_folder_goes_back_if_it_is_the_projects_data_or_holds_a_database(mounted, found, returns):
    name = mounted["Source"]
    h = cluster(service("shop_app", UPLOADS, mounted), found={"/srv/db" if name == "db" else name: found})
    assert outcome(h) == ({"uploads", name} if returns else {"uploads"})
    assert isinstance(outcome(h, lacking=[name]), str) == returns
    first_use = min(one.since for one in coverage.of_stack(h.state, "shop").values())
    assert outcome(h, lacking=[name], began_at=first_use) == {"uploads"}


def test_a_database_beside_source_code_blocks_unless_it_has_a_mount_of_its_own():
    found = {"/project": Source(kind="directory", has_code=True, databases=("data/db.sqlite3",))}
    app = service("shop_app", UPLOADS, bind("/project", "/app"))
    assert "/project of node w1 holds a database" in outcome(cluster(app, found=found))
    h = cluster(app, service("shop_db", bind("/project/data")), found=found)
    assert outcome(h) == {"uploads", "/project/data"}


@pytest.mark.parametrize(
    "other", [bind("/srv/state"), bind("/srv"), mount("other", o="bind", device="/srv/state")]
)
def test_a_database_that_another_stack_writes_to_blocks(other):
    app = service("shop_app", UPLOADS, bind("/srv/state"))
    found = {"/srv/state": SQLITE}
    assert "service blog_app writes to it too" in outcome(
        cluster(app, service("blog_app", other), found=found)
    )
    reader = service("blog_app", other | {"ReadOnly": True})
    assert outcome(cluster(app, reader, found=found)) == {"uploads", "/srv/state"}


def test_a_database_that_no_snapshot_reads_blocks_and_other_such_data_does_not():
    remote = mount("nfs", type="nfs", o="addr=192.0.2.9", device=":/db")
    app = service("shop_app", UPLOADS)
    h = cluster(app, service("shop_db", remote, image="postgres:17"))
    assert "lacks the database in nfs" in outcome(h, lacking=["nfs"])
    assert outcome(cluster(app, service("shop_files", remote)), lacking=["nfs"]) == {"uploads"}


def test_folders_are_inspected_once_for_each_release():
    h = cluster(
        service("shop_app", bind("/project/data"), mount("db", **BOUND)), service("blog_app", bind("/b"))
    )
    assert folders.due(h.state) == {NODE: ["/srv/db"]}
    h.submit(c.ReportFolders(sources={NODE: {"/srv/db": None}}))
    h.advance(1)
    h.put(Put(Snapshot(id="s", scope=SnapshotScope(reason="release", stack="shop"))))
    assert folders.due(h.state) == {NODE: ["/project/data", "/srv/db"]}
    h.submit(c.ReportFolders(sources={NODE: {"/srv/db": None, "/project/data": SQLITE}}))
    assert not folders.due(h.state)


@pytest.mark.parametrize(
    ("size", "found", "left_out"),
    [
        (1, None, None),
        (MAX_BIND_BYTES + 1, None, "size"),
        (1, Source(kind="directory", shared=True), "device"),
    ],
)
def test_a_bound_volume_is_stored_as_a_bind_mount_is(size, found, left_out):
    h = cluster(service("shop_app", mount("db", **BOUND)), found={"/srv/db": found})
    listed = LocalVolume(name="db", on_disk=False, options=BOUND)
    selection = select(
        h.state, SETTINGS, {NODE: [with_folder(listed, LocalVolume(name="/srv/db", size=size))]}
    )
    assert (selection.left_out.get(("db", NODE)), bool(selection.volumes)) == (left_out, not left_out)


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


async def test_a_node_finds_databases_by_their_content_and_source_code_near_the_top(tmp_path):
    for folder in ("instance", "pg", "node_modules/tool", "uploads/2026/01"):
        (tmp_path / folder).mkdir(parents=True)
    for name in ("instance/store", "node_modules/tool/cache.db", ".coverage"):
        with closing(sqlite3.connect(tmp_path / name)) as database:
            database.execute("create table orders (id)")
    (tmp_path / "pg/PG_VERSION").write_text("17")
    (tmp_path / "Thumbs.db").write_bytes(bytes(1024))
    (tmp_path / "uploads/2026/01/script.js").touch()
    found = await HostBindSources().examine(str(tmp_path))
    assert (found.databases, found.has_code) == (("instance/store", "pg"), False)
    assert (await HostBindSources().examine(str(tmp_path / "instance/store"))).databases == (".",)
    (tmp_path / "manage.py").touch()
    assert (await HostBindSources().examine(str(tmp_path))).has_code
