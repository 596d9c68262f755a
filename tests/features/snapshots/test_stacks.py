"""Snapshots of a stack: taken together, read by a task's paths, and restored after a node's loss."""

import json
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from swarmpy.features.snapshots.api import render
from swarmpy.features.snapshots.api.lost_node import NodeRestore
from swarmpy.features.snapshots.api.moments import Finder
from swarmpy.features.snapshots.plan import files, moments, schedule, selection
from swarmpy.features.snapshots.plan.manifest import Results, conclude
from swarmpy.features.snapshots.plan.owners import Access
from swarmpy.model.errors import FailedPrecondition, InvalidArgument, NotFound, PermissionDenied
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.snapshots import COMMAND_LABEL
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import (
    Repository,
    Snapshot,
    SnapshotScope,
    SnapshotSettings,
    StackGrants,
    User,
    VolumeSnapshot,
    VolumeUser,
)
from swarmpy.model.snapshots import Manifest, ResticSnapshot, SavedVolume
from swarmpy.model.streams.snapshots import Outcome
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.plan.problem_types import HOUR
from swarmpy.plan.volumes import recovery
from swarmpy.plan.volumes.mounts import record_of
from swarmpy.state.changes import Delete, Put
from tests.plan.harness import SECOND
from tests.plan.volumes.harness import VolumeHarness, stateful


def volume(name, target="/data", **options):
    return {"Type": "volume", "Source": name, "Target": target, "VolumeOptions": options}


class Sites(VolumeHarness):
    def __init__(self):
        super().__init__(new=True)
        repository = Repository(location="built-in", password="p")
        self.settings = SnapshotSettings(repository=repository, schedule="@hourly")
        self.put(Put(replace(self.state.cluster, snapshots=self.settings)))

    def add(self, name, *mounts, replicas=1, node="==w1", labels=None):
        placement = {"Placement": {"Constraints": [f"node.hostname{node}"]}}
        raw = json.loads(stateful(name, replicas, mounts=list(mounts) or [volume(name)], template=placement))
        raw["Labels"] |= {NAMESPACE_LABEL: name.partition("_")[0], **(labels or {})}
        self.deploy(json.dumps(raw))

    def entry(self, name, snapshot, age=0, **fields):
        record = record_of(self.state, name, "node-w1")
        place = {"name": name, "node_id": "node-w1", "node_name": "w1", "users": record.users}
        stored = {"restic_id": f"{snapshot}-{name}", "snapshot_id": snapshot, "taken_at": self.now - age}
        return SavedVolume(**place | stored | {"stack": name.partition("_")[0]} | fields)

    def record(self, **costs):
        """Record a snapshot of just now, in which the volumes cost these seconds."""
        stored = {"node_id": "node-w1", "taken_at": self.now, "restic_id": "r"}
        entries = tuple(
            VolumeSnapshot(name=name, cost=cost * SECOND, **stored) for name, cost in costs.items()
        )
        self.put(Put(Snapshot(id="s", state="complete", restic_id="m", volumes=entries)))


@pytest.fixture
def sites():
    return Sites()


def deployer(*grants):
    return User(id="u", name="dana", role="deployer", stacks=("shop",), grants=grants)


def manifest(key, *entries):
    return Manifest(id=key, cluster_id="c", taken_at=1, volumes=entries)


def test_a_stack_is_frozen_together_except_for_further_replicas_and_snapshot_commands(sites):
    sites.add("shop_db")
    sites.add("shop_web", volume("shop_web{{.Task.Slot}}"), replicas=2)
    sites.add("shop_dump", labels={COMMAND_LABEL: "dump"})
    sites.add("blog_db")
    groups = [{"node-w1": (one.name,)} for one in sorted(sites.state.volumes, key=lambda one: one.name)]
    sets = [[name for name, _ in selection.keys_of(*one)] for one in selection.by_stack(sites.state, groups)]
    assert sorted(sets) == [["blog_db"], ["shop_db", "shop_web1"], ["shop_dump"], ["shop_web2"]]


def test_a_volume_that_is_due_takes_along_those_of_its_stack_that_cost_no_more(sites):
    def resting():
        return {name for name, _ in schedule.recent(sites.now, sites.state, sites.settings)}

    for name in ("shop_db", "shop_media", "blog_db"):
        sites.add(name)
    sites.record(shop_db=1, shop_media=500, blog_db=1)
    assert resting() == {"shop_db", "shop_media", "blog_db"}
    sites.add("shop_new")
    sites.now = sites.state.snapshots["s"].volumes[0].taken_at
    assert resting() == {"shop_media", "blog_db"}


@pytest.mark.parametrize(("kind", "source"), [("bind", "/srv/files"), ("volume", "shop_files")])
def test_data_without_a_record_is_taken_and_frozen_with_its_stack(sites, kind, source):
    sites.add("shop_db")
    sites.add("blog_db")
    sites.add("shop_web", {"Type": kind, "Source": source, "Target": "/data"})
    sites.record(shop_db=1, blog_db=1)
    never_healthy = [
        *(Delete("bind-source", one.id, "") for one in sites.state.bind_sources),
        *(Delete("volume", one.id, "") for one in sites.state.volumes_named(source)),
        *(Put(replace(task, volumes_recorded=False)) for task in sites.slots("shop_web")),
    ]
    state = sites.state.with_changes(never_healthy)
    assert {name for name, _ in schedule.recent(sites.now, state, sites.settings)} == {"blog_db"}
    groups = [{"node-w1": (name,)} for name in (source, "shop_db")]
    assert selection.by_stack(state, groups) == [groups]


@pytest.mark.parametrize(
    ("errors", "state"), [((), "complete"), (("the cluster state: no room",), "partial")]
)
def test_the_extra_snapshot_for_a_new_stack_is_complete_only_in_its_own_listing(sites, errors, state):
    sites.add("blog_db")
    sites.record(blog_db=1)
    sites.add("shop_db")
    key = "shop_db", "node-w1"
    listing = [LocalVolume(name="blog_db"), LocalVolume(name="shop_db")]
    results = Results(selection.select(sites.state, sites.settings, {"node-w1": listing}), errors=[*errors])
    selection.postpone(results.selection, schedule.recent(sites.now, sites.state, sites.settings), set())
    results.outcomes[key] = Outcome(name="shop_db", restic_id="part")
    results.instants[key] = sites.now
    tags = "volume", "volume=shop_db", "node=node-w1"
    part = ResticSnapshot(id="part", time=sites.now, host="h", tags=tags, directory="shop_db")
    run = Snapshot(id="extra", scheduled=True, started_at=sites.now + SECOND)
    written, run = conclude(sites.now, sites.state, run, results, None, [part])
    found = [part, ResticSnapshot(id="m", time=sites.now, host="h", tags=written.tags)]
    recorded = sites.state.with_changes([Put(replace(run, restic_id="m"))])
    for view in (recorded, sites.state):  # the cluster state keeps only the latest runs
        listed = {one: render.listing(view, found, Access(view, None), one) for one in ("", "shop", "blog")}
        states = {stack: [one["state"] for one in items] for stack, items in listed.items()}
        assert states == {"": ["partial"], "shop": [state], "blog": []}
        assert errors or not listed["shop"][0]["errors"]


@pytest.mark.parametrize(
    ("path", "found"),
    [
        ("/data", ("shop_web", "/_data")),
        ("data//a/./b/", ("shop_web", "/_data/a/b")),
        ("/data/inner/../a", ("shop_web", "/_data/a")),
        ("/data/inner/a", ("shop_inner", "/_data/part/a")),
        ("/data/tmp/a", None),
        ("/data/../swarmpy-extras.json", None),
        ("/database", None),
        ("", None),
    ],
)
def test_a_path_stays_within_its_mount(sites, path, found):
    tmpfs = {"Type": "tmpfs", "Target": "/data/tmp"}
    sites.add("shop_web", volume("shop_web"), volume("shop_inner", "/data/inner/", Subpath="part"), tmpfs)
    arguments = sites.state, Access(sites.state, None), sites.slots("shop_web")[0], path
    if found is None:
        with pytest.raises(InvalidArgument):
            files.locate(*arguments)
    else:
        place = files.locate(*arguments)
        assert (place.volume.name, place.stored_path) == found


def test_a_deployer_reads_only_what_it_could_export_or_enter(sites):
    bind = {"Type": "bind", "Source": "/srv/media", "Target": "/media"}
    sites.add("shop_web", volume("shop_web"), volume("blog_db", "/blog"))
    sites.add("shop_media", bind)
    access = Access(sites.state, deployer())
    web, media = (sites.slots(name)[0] for name in ("shop_web", "shop_media"))
    place = files.locate(sites.state, access, web, "/data/a")
    own = sites.entry("shop_web", "s")
    files.check_readable(sites.state, access, place, own)
    with pytest.raises(PermissionDenied, match="not your stack's"):
        files.check_readable(sites.state, access, place, replace(own, stack="other"))
    with pytest.raises(PermissionDenied, match="volume blog_db"):
        files.locate(sites.state, access, web, "/blog/a")
    with pytest.raises(PermissionDenied, match="grant exec"):
        files.locate(sites.state, access, media, "/media/a")
    with pytest.raises(PermissionDenied, match="cannot enter it"):
        files.locate(sites.state, Access(sites.state, deployer("exec")), media, "/media/a")

    place = files.locate(sites.state, Access(sites.state, None), media, "/media/a")
    present = sites.entry("/srv/media", "s", stack="")
    files.check_readable(sites.state, access, place, present)
    with pytest.raises(PermissionDenied):
        files.check_readable(sites.state, access, place, replace(present, taken_at=1))


def test_a_stacks_past_has_no_folder_from_before_it_was_the_user(sites):
    sites.add("shop_media", {"Type": "bind", "Source": "/srv/media", "Target": "/media"})
    own = sites.entry("/srv/media", "s", stack="")
    assert list(moments.of_stack(sites.state, "shop", manifest("s", own)).values()) == [own]
    for other in (replace(own, users=(VolumeUser("blog_media", 1),)), replace(own, taken_at=1)):
        assert not moments.of_stack(sites.state, "shop", manifest("s", other))


@pytest.fixture
def lost(sites):
    """Three stacks had data on w1, which is down. Only w1 suits the wiki's files."""
    for name in ("w2", "w3"):
        sites.set_node(name, availability="pause")
    for name in ("shop_db", "shop_web", "wiki_db", "blog_db"):
        sites.add(name, node="!=none")
    sites.add("wiki_files")
    for name in ("w2", "w3"):
        sites.set_node(name, availability="active")
    sites.add("shop_live", node="==w2")
    sites.record(shop_db=0)
    names = ("shop_db", "shop_web", "wiki_db", "wiki_files")
    whole = manifest("whole", *(sites.entry(name, "whole", HOUR) for name in names))
    latest = manifest("newer", sites.entry("shop_db", "newer"), *whole.volumes[1:])
    sites.set_node("w1", state=NodeState.DOWN)
    sites.settle()
    return SimpleNamespace(state=sites.state, manifests={None: latest, "whole": whole})


async def plan(lost, node, user=None):
    """Return the volumes that would be restored, and the events."""
    events = []

    async def emit(event):
        events.append(event)

    finder = Finder(None, lost.state, None)
    finder._manifests = lost.manifests
    restore = NodeRestore(lost.state, Access(lost.state, user), finder, emit)
    volumes = await restore.plan(node, "", "seed")
    try:
        await restore.check()
    except FailedPrecondition as error:
        events.append({"error": error.message})
    return volumes, events


async def test_each_stack_returns_whole_from_one_snapshot_or_fails_alone(lost):
    assert recovery.node_command(lost.state, "node-w1") == "swarmpy snapshot restore --from w1"
    volumes, (shop, blog, wiki, end) = await plan(lost, "w1")
    assert volumes == ["shop_db", "shop_web"]
    assert {one["snapshot"] for one in shop["plan"]["volumes"]} == {"whole"}
    assert "shop_db has a newer copy" in shop["plan"]["notes"][0]
    assert "the snapshot has no volume blog_db" in blog["warning"]
    assert "no node can take volume wiki_files" in wiki["warning"]
    assert "error" in end


async def test_a_deployer_restores_its_own_stacks_and_nobody_a_node_that_is_up(lost):
    volumes, events = await plan(lost, "w1", deployer())
    assert (volumes, [one["plan"]["name"] for one in events]) == (["shop_db", "shop_web"], ["stack shop"])
    with pytest.raises(FailedPrecondition, match="w2 is not down"):
        await plan(lost, "w2")
    with pytest.raises(NotFound, match="node w9 not found"):
        await plan(lost, "w9")


@pytest.mark.parametrize("has_grant", [True, False])
def test_a_deployer_lists_the_bind_mount_that_its_stack_can_return(sites, has_grant):
    sites.add("shop_media", {"Type": "bind", "Source": "/srv/media", "Target": "/media"})
    sites.add("blog_media", {"Type": "bind", "Source": "/srv/blog", "Target": "/media"})
    sites.put(Put(StackGrants(id="shop", grants=("bind=/srv/media",) if has_grant else ())))
    sites.record(**{"/srv/media": 1, "/srv/blog": 1})
    scope = SnapshotScope(reason="release", stack="shop", release=2, volumes=(("/srv/media", "node-w1"),))
    sites.put(Put(Snapshot(id="undo", scope=scope, started_at=sites.now + SECOND)))
    access = Access(sites.state, deployer())
    listed = render.volumes(sites.now, sites.state, access).values()
    assert [(one["name"], one["state"], one["command"]) for one in listed] == [
        ("/srv/media", "ok", "")
    ] * has_grant
    assert ("undo" in [one["id"] for one in render.listing(sites.state, None, access, "shop")]) is has_grant
