"""Restores from snapshots: where volumes go, and that no task starts before its data is there."""

import random

import pytest
from msgspec.structs import replace

from swarmpy.features.snapshots.plan import restore_planner, status
from swarmpy.features.snapshots.plan.cluster_restore import prepare
from swarmpy.features.snapshots.plan.restore_problems import restore_problems
from swarmpy.model import commands as c
from swarmpy.model.errors import ClusterError, FailedPrecondition, InvalidArgument, NotFound
from swarmpy.model.lifecycle import NodeState, Role, TaskState
from swarmpy.model.objects import Snapshot, SnapshotSettings, VolumeSnapshot, VolumeUser
from swarmpy.model.snapshots import Manifest, SavedVolume
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.problem_types import Facts
from swarmpy.plan.restore import restore
from swarmpy.plan.volume_lifecycle import sources
from swarmpy.plan.volume_lifecycle.notes import left_behind
from swarmpy.plan.volumes.mounts import task_volumes, user_of
from swarmpy.state.changes import Put
from tests.features.rules import RULES
from tests.features.snapshots.repositories import REPOSITORY
from tests.plan.harness import SECOND, make_node
from tests.plan.oracle import checked_planner
from tests.plan.volumes.harness import VolumeHarness, mount, other_than, stateful

ANONYMOUS = {"Type": "volume", "Target": "/cache"}


class Cluster(VolumeHarness):
    """`content` has the restic ID that each volume was restored from, by node ID and name."""

    def __init__(self):
        super().__init__(new=True)
        settings = SnapshotSettings(repository=REPOSITORY)
        self.put(Put(replace(self.state.cluster, snapshots=settings, feature_level=FEATURE_LEVEL)))
        self.content = {}

    def snapshot(self, *unused, without=()):
        recorded = [(item.name, item.node_name, item.users) for item in self.state.volumes]
        entries = tuple(
            SavedVolume(
                name=name, node_id=f"node-{node}", node_name=node, restic_id=f"{name}@{node}",
                snapshot_id="s", taken_at=self.now, users=users,
            )
            for name, node, users in (*recorded, *((*item, ()) for item in unused))
            if name not in without
        )  # fmt: skip
        self.manifest = Manifest(id="s", cluster_id="c", taken_at=self.now, volumes=entries)
        known = tuple(
            VolumeSnapshot(
                name=one.name,
                node_id=one.node_id,
                taken_at=one.taken_at,
                restic_id=one.restic_id,
                directory=one.node_name,
            )
            for one in entries
        )
        self.put(Put(Snapshot(id="s", state="complete", restic_id="manifest", volumes=known)))

    def move(self, source, target):
        self.submit(c.MoveVolume(id=target, name="data", node_id=f"node-{source}", target=f"node-{target}"))
        return self.finish_move()

    def notes(self):
        return " ".join(left_behind(self.state, self.slots()))

    def lose(self, node):
        self.set_node(node, state=NodeState.DOWN)
        self.settle()

    def request(self, name="data", *, source="", node="", **options):
        target = node and f"node-{node}"
        entry = sources.choose_entry(self.state, self.manifest, name, source=source, target=target)
        key = f"r{self.state.version}"
        self.submit(sources.request(self.state, self.manifest, entry, key, target=target, **options))

    def recover(self, first, grace=0):
        """Restore the cluster on a machine with the hostname `first`."""
        self.recovery = prepare(self.state, self.manifest, REPOSITORY, grace=grace)
        manager = c.JoinNode(
            id=f"node-new-{first}", role=Role.MANAGER, address="192.0.2.9", certificate="", hostname=first,
            feature_level=FEATURE_LEVEL,
        )  # fmt: skip
        self.state = restore(self.now, self.recovery.state, manager, "192.0.2.9:2377", grace, RULES)
        self.planner = checked_planner(invariants=True)
        self.join(first)

    def join(self, name, **fields):
        self.put(Put(replace(make_node(name, **fields), id=f"node-new-{name}")))
        self.settle()

    def advance_restores(self):
        while restore_planner.plan(self.now, self.state).changes:
            self.submit(c.AdvanceRestores())

    def report_restore(self, volume, holder="", **fields):
        status = replace(self.state.volumes[volume.id].restore, **fields)
        self.submit(c.ReportRestore(volume=volume.id, restore=status, holder=holder))

    def finish_restores(self):
        """Do what the leader does, and let the agents run after every step."""
        while True:
            self.advance_restores()
            self.settle()
            if (volume := next(restore_planner.startable(self.state, ()), None)) is None:
                return
            status = volume.restore
            self.hold(status.target.removeprefix("node-"), status.name)
            self.settle()
            self.report_restore(volume, phase="committing", written=True)
            self.content[status.target, status.name] = status.snapshot
            self.report_restore(volume, holder="h")

    def data(self, service="db"):
        """Return what each running task of the service has in its volumes."""
        running = [task for task in self.slots(service) if task.status.state == TaskState.RUNNING]
        mounted = ((task, task_volumes(self.state, task, task.node_id)) for task in running)
        return sorted([self.content.get((task.node_id, name)) for name in names] for task, names in mounted)

    def reasons(self, service="db"):
        return " ".join(task.status.err for task in self.slots(service))


@pytest.fixture
def cluster():
    return Cluster()


def deploy_database(cluster, **options):
    cluster.deploy(stateful(mounts=[mount("data"), mount("wal")], **options))
    cluster.snapshot()
    return cluster.where()[0]


@pytest.mark.parametrize("removed", [False, True])
def test_task_of_a_lost_node_starts_once_all_its_volumes_are_restored(cluster, removed):
    home = deploy_database(cluster)
    cluster.lose(home)
    if removed:
        cluster.remove_node(home)
    assert f"'swarmpy snapshot restore --from {home} data'" in cluster.reasons()
    cluster.request(source=home)
    cluster.settle()
    assert "is being restored from a snapshot" in cluster.reasons()
    cluster.finish_restores()
    assert cluster.data() == [[f"data@{home}", f"wal@{home}"]]


@pytest.mark.parametrize("removed", [False, True])
@pytest.mark.parametrize("failed", ["data", "wal"])
def test_repeating_a_restore_that_failed_halfway_completes_it(cluster, failed, removed):
    def plan_repeat(**options):
        entry = sources.choose_entry(cluster.state, cluster.manifest, "data", source=home)
        command = sources.request(cluster.state, cluster.manifest, entry, "again", overwrite=True, **options)
        return sources.with_remainder(cluster.state, cluster.manifest, command)

    home = deploy_database(cluster)
    cluster.lose(home)
    if removed:
        cluster.remove_node(home)
    cluster.request()
    cluster.report_restore(cluster.state.volume_on(failed, f"node-{home}"), phase="failed")
    cluster.finish_restores()
    assert len(plan_repeat(new_name="copy")) == 1
    for command in plan_repeat():
        assert cluster.data() == []
        cluster.submit(command)
        cluster.finish_restores()
    assert cluster.data() == [[f"data@{home}", f"wal@{home}"]]
    assert [list(command.restores) for command in plan_repeat()] == [["data"]]


@pytest.mark.parametrize("drained", [None, "home", "target"])
@pytest.mark.parametrize(("restored", "failed"), [("data", "wal"), ("wal", "data")])
def test_node_that_returns_after_half_a_restore_does_not_mix_old_and_new(cluster, restored, failed, drained):
    home = deploy_database(cluster)
    nodes = {"home": home, "target": other_than(home)}
    cluster.lose(home)
    cluster.request(node=nodes["target"])
    cluster.report_restore(cluster.state.volume_on(failed, f"node-{home}"), phase="failed")
    cluster.finish_restores()
    cluster.advance(3600)
    cluster.advance_restores()
    cluster.set_node(home, state=NodeState.READY)
    if drained:
        cluster.set_node(nodes[drained], availability="drain")
    cluster.settle()
    assert not cluster.state.moving_volumes()
    warnings = cluster.deploy(stateful(mounts=[mount("data"), mount("wal")], image="app:2"))
    for text in (cluster.reasons(), " ".join(warnings)):
        assert f"'swarmpy volume use --node {home} {restored}'" in text
        assert "volume move" not in text
    cluster.submit(c.RecordVolume(name=restored, node_id=f"node-{home}"))
    cluster.settle()
    if drained == "home":
        home = cluster.finish_move()
    assert cluster.where() == [home]
    assert cluster.data() == [[None, None]]


def test_restored_volume_that_was_written_to_is_not_given_up_for_its_original(cluster):
    home = deploy_database(cluster)
    cluster.deploy(stateful())
    cluster.lose(home)
    cluster.request()
    cluster.finish_restores()
    assert cluster.data() == [[f"data@{home}"]]
    cluster.set_node(home, state=NodeState.READY)
    cluster.deploy(stateful(mounts=[mount("data"), mount("wal")]))
    cluster.settle()
    assert f"'swarmpy volume move --node {home} wal --to" in cluster.reasons()


def test_node_that_returns_keeps_its_copy_and_does_not_get_the_task(cluster):
    home = deploy_database(cluster)
    cluster.lose(home)
    cluster.request(node=other_than(home))
    cluster.finish_restores()
    cluster.set_node(home, state=NodeState.READY)
    cluster.deploy(stateful(mounts=[mount("data"), mount("wal")], image="app:2"))
    cluster.settle()
    assert cluster.where() == [other_than(home)]
    old = cluster.state.volume_on("data", f"node-{home}")
    assert (old.users, old.left_by, old.moved_to) == ((), (VolumeUser("db", 1),), "")
    cluster.snapshot()
    assert sources.choose_entry(cluster.state, cluster.manifest, "data").node_name == other_than(home)


def test_node_that_returns_during_the_copy_is_not_replaced_by_older_data(cluster):
    home = deploy_database(cluster)
    cluster.lose(home)
    cluster.request()
    cluster.set_node(home, state=NodeState.READY)
    for volume in cluster.state.restoring_volumes():
        with pytest.raises(FailedPrecondition, match="has returned"):
            cluster.report_restore(volume, phase="committing", written=True)
        cluster.report_restore(volume, phase="failed")
    cluster.settle()
    assert cluster.where() == [home]


@pytest.mark.parametrize("end", ["cancel", "fail"])
@pytest.mark.parametrize("new_name", ["", "copy"])
def test_restore_that_does_not_finish_leaves_the_records_as_they_were(cluster, end, new_name):
    def records():
        return [replace(item, version=0, updated_at=0) for item in cluster.state.volumes]

    cluster.lose(deploy_database(cluster))
    before = records()
    cluster.request(new_name=new_name)
    if end == "cancel":
        cluster.submit(c.CancelRestore(name=new_name or "wal"))
    for volume in cluster.state.restoring_volumes():
        cluster.report_restore(volume, phase="failed", error="no space")
    cluster.advance(61)
    cluster.advance_restores()
    assert (records(), cluster.where()) == (before, [])


def test_restore_in_place_stops_the_task_and_a_second_copy_does_not(cluster):
    home = deploy_database(cluster)
    [before] = cluster.slots()
    cluster.request(new_name="copy")
    cluster.finish_restores()
    assert (cluster.slots(), cluster.content) == ([before], {(f"node-{home}", "copy"): f"data@{home}"})
    cluster.deploy(stateful("reader", mounts=[mount("copy")]))
    assert cluster.data("reader") == [[f"data@{home}"]]
    cluster.request(overwrite=True)
    cluster.finish_restores()
    assert cluster.data() == [[f"data@{home}", None]]
    assert cluster.slots()[0].id != before.id


def deploy_staging(cluster):
    """Return the nodes of production and of staging."""
    home = deploy_database(cluster)
    cluster.deploy(stateful("stage", mounts=[mount("staged")]))
    [away] = cluster.where("stage")
    assert away != home
    return home, away


@pytest.mark.parametrize("lost", [None, 0, 1])
def test_restore_under_another_name_replaces_the_copy_that_its_task_uses(cluster, lost):
    nodes = deploy_staging(cluster)
    if lost is not None:
        cluster.lose(nodes[lost])
    production = [task.id for task in cluster.slots()]
    cluster.request(new_name="staged", overwrite=True)
    cluster.finish_restores()
    assert cluster.data("stage") == [[f"data@{nodes[0]}"]]
    assert [task.id for task in cluster.slots()] == production


def test_restore_under_another_name_has_the_guards_of_an_overwrite(cluster):
    home, away = deploy_staging(cluster)
    with pytest.raises(FailedPrecondition, match=f"is on node {away}, which is up"):
        cluster.request(new_name="staged", overwrite=True, node=home)
    cluster.set_node(away, availability="pause")
    with pytest.raises(FailedPrecondition, match="could not start again"):
        cluster.request(new_name="staged", overwrite=True)
    cluster.lose(away)
    with pytest.raises(FailedPrecondition, match="which is down: use --overwrite"):
        cluster.request(new_name="staged")
    assert not cluster.state.restoring_volumes()


def test_restore_under_another_name_does_not_guess_among_replicas(cluster):
    home = deploy_database(cluster)
    cluster.deploy(stateful("stage", replicas=3, mounts=[mount("staged")]))
    with pytest.raises(InvalidArgument, match="choose one with --node"):
        cluster.request(new_name="staged", overwrite=True)
    cluster.request(new_name="staged", overwrite=True, node=other_than(home))
    cluster.finish_restores()
    assert list(cluster.content) == [(f"node-{other_than(home)}", "staged")]


def test_restore_under_another_name_finds_a_volume_that_only_an_engine_knows(cluster):
    away = f"node-{other_than(deploy_database(cluster))}"
    cluster.request(new_name="staged", overwrite=True, found_on=[away])
    cluster.finish_restores()
    assert list(cluster.content) == [(away, "staged")]


@pytest.mark.parametrize("overwrite", [True, False])
def test_volume_of_another_cluster_replaces_its_namesake_or_is_reported_as_idle(cluster, overwrite):
    cluster.snapshot(("data", "foreign"))
    cluster.deploy(stateful())
    cluster.request(overwrite=overwrite)
    cluster.finish_restores()
    assert cluster.data() == [["data@foreign" if overwrite else None]]
    [restored] = [item for item in cluster.state.volumes if item.restored_by]
    assert ("volume use --node" in sources.idle_warning(cluster.state, restored)) is not overwrite


def test_bad_requests(cluster):
    cluster.deploy(stateful(replicas=3))
    cluster.snapshot()
    with pytest.raises(NotFound, match=r"has no volume date \(it has data\)"):
        cluster.request("date")
    with pytest.raises(InvalidArgument, match="from node w1, w2, w3: choose one with --from"):
        cluster.request()
    with pytest.raises(FailedPrecondition, match="on node w1, which is up"):
        cluster.request(source="w1", node="w2")
    cluster.set_node("w1", availability="pause")
    with pytest.raises(FailedPrecondition, match="could not start again"):
        cluster.request(node="w1", overwrite=True)
    cluster.request(node="w2", overwrite=True)
    with pytest.raises(FailedPrecondition, match="is being restored: wait"):
        cluster.request(node="w2", overwrite=True)
    with pytest.raises(ClusterError, match="is being restored"):
        cluster.submit(c.MoveVolume(id="m", name="data", node_id="node-w2", target="node-w3"))


def test_target_must_suit_the_task(cluster):
    home = deploy_database(cluster, template={"Placement": {"Constraints": ["node.hostname!=w3"]}})
    cluster.lose(home)
    with pytest.raises(FailedPrecondition, match=r"on node w3: db\.1 could not run there"):
        cluster.request(node="w3")
    cluster.lose(other_than(home))
    with pytest.raises(FailedPrecondition, match="no node can take volume data, wal"):
        cluster.request()


SERVICES = {
    "db": stateful(mounts=[mount("data"), mount("wal")]),
    "reader": stateful("reader", mounts=[mount("data") | {"ReadOnly": True}]),
    "slots": stateful("slots", 3, mounts=[mount("slot-{{.Task.Slot}}")]),
    "anonymous": stateful("anonymous", 2, mounts=[ANONYMOUS]),
    "replicas": stateful("replicas", 3, mounts=[mount("same")]),
    "free": stateful("free", mounts=[mount("free")], affinity="none"),
    "preferred": stateful("preferred", mounts=[mount("soft")], affinity="preferred"),
    "by-host": stateful("by-host", mounts=[mount("on-{{.Node.Hostname}}")]),
    "global": stateful("global", None, mounts=[mount("logs"), ANONYMOUS]),
}


@pytest.mark.parametrize(
    "seed", [1, 2, *(pytest.param(seed, marks=pytest.mark.full) for seed in (0, *range(3, 12)))]
)
def test_no_task_of_a_restored_cluster_starts_without_its_data(cluster, seed):
    chance = random.Random(seed)
    services = ["db", *chance.sample(sorted(SERVICES.keys() - {"db"}), 3)] if seed else list(SERVICES)
    for name in services:
        cluster.deploy(SERVICES[name])
    cluster.snapshot(("unused", "w2"))
    saved = {}
    for task in (task for name in services for task in cluster.slots(name)):
        names = task_volumes(cluster.state, task, task.node_id)
        node = task.node_id.removeprefix("node-")
        saved.setdefault(user_of(task), []).append([f"{name}@{node}" for name in names])

    def check(report=cluster.report):
        def checked(task, state, err=""):
            names = task_volumes(cluster.state, task, task.node_id)
            if state == TaskState.RUNNING:
                assert [cluster.content.get((task.node_id, name)) for name in names] in saved[user_of(task)]
            return report(task, state, err)

        return checked

    cluster.report = check()
    first, *others = chance.sample(["w1", "w2", "w3", "a", "b", "c"], 3)
    cluster.recover(first)
    cluster.finish_restores()
    assert cluster.data() == saved[VolumeUser("db", 1)]
    for name in others:
        cluster.join(name)
        cluster.finish_restores()
    assert not cluster.state.restoring_volumes()
    assert sorted(cluster.content.values()) == sorted(entry.restic_id for entry in cluster.manifest.volumes)
    for name in services:
        expected = sorted(data for user, copies in saved.items() if user.service == name for data in copies)
        assert cluster.data(name) == expected


def test_global_task_gets_the_volume_of_its_namesake_and_a_further_node_starts_empty(cluster):
    cluster.deploy(stateful(replicas=None))
    cluster.snapshot()
    cluster.recover("w2")
    for name in ("w3", "a", "b"):
        cluster.finish_restores()
        cluster.join(name)
    assert {node: data for (node, _), data in cluster.content.items()} == {
        "node-new-w2": "data@w2",
        "node-new-w3": "data@w3",
        "node-new-a": "data@w1",
    }
    assert len(cluster.where()) == 4


def test_replica_whose_copy_fits_no_node_waits_until_the_user_gives_up(cluster):
    cluster.deploy(stateful(replicas=2))
    second = cluster.where()[1]
    cluster.snapshot()
    cluster.recover("a")
    cluster.finish_restores()
    assert len(cluster.where()) == 1
    assert f"--cancel --from {second} data" in cluster.reasons()
    [problem] = restore_problems(Facts(cluster.now, cluster.now, cluster.state, None, frozenset(), {}))
    assert problem.detail.startswith(
        f"no node can take volume data of node {second} (a: db.1 uses the volume"
    )
    cluster.submit(c.CancelRestore(name="data", node=second))
    cluster.settle()
    assert len(cluster.where()) == 2


def test_volume_without_a_snapshot_is_named_and_its_task_waits(cluster):
    home = deploy_database(cluster)
    cluster.snapshot(without=("wal",))
    cluster.recover("a")
    cluster.finish_restores()
    assert [item.name for item in cluster.recovery.missing] == ["wal"]
    assert f"volume rm --force --node {home} wal" in cluster.reasons()
    cluster.submit(c.ForgetVolume(name="wal", node_id=f"node-{home}"))
    cluster.settle()
    assert cluster.data() == [[f"data@{home}", None]]
    assert cluster.state.cluster.snapshots.suspended


def test_volume_that_moved_since_its_last_snapshot_returns(cluster):
    home = deploy_database(cluster)
    cluster.submit(
        c.MoveVolume(id="m", name="data", node_id=f"node-{home}", target=f"node-{other_than(home)}")
    )
    cluster.finish_move()
    cluster.recover("a")
    cluster.finish_restores()
    assert cluster.data() == [[f"data@{home}", f"wal@{home}"]]


def test_failed_restore_is_tried_again_on_another_node(cluster):
    cluster.deploy(stateful())
    cluster.snapshot()
    cluster.recover("a")
    cluster.advance_restores()
    cluster.report_restore(*cluster.state.restoring_volumes(), phase="failed", error="the disk is full")
    cluster.join("b")
    assert "the disk is full" in cluster.reasons()
    cluster.finish_restores()
    assert cluster.where() == ["new-b"]


def test_worker_that_reconnects_within_the_grace_period_keeps_its_data(cluster):
    home = deploy_database(cluster)
    cluster.recover("a", grace=3600 * SECOND)
    cluster.finish_restores()
    cluster.set_node(home, state=NodeState.READY)
    cluster.advance_restores()
    for volume in restore_planner.startable(cluster.state, ()):
        assert (volume.restore.target, volume.restore.overwrite) == (f"node-{home}", False)
        cluster.report_restore(volume, phase="failed", error_code="AlreadyExists")
    assert (cluster.where(), cluster.content, cluster.state.restoring_volumes()) == ([home], {}, [])


def test_copy_from_before_a_recovery_is_not_taken_for_that_of_the_new_machine(cluster):
    cluster.deploy(stateful(replicas=None))
    cluster.snapshot()
    cluster.recover("w1")
    cluster.finish_restores()
    newer = replace(cluster.manifest.volumes[0], node_id="node-new-w1", node_name="w1", taken_at=cluster.now)
    manifest = replace(cluster.manifest, volumes=(*cluster.manifest.volumes, newer))
    assert sources.choose_entry(cluster.state, manifest, "data", source="w1") == newer
    assert sources.choose_entry(cluster.state, manifest, "data", source="node-w1").node_id == "node-w1"


def test_restore_is_not_reported_as_stuck_before_the_first_node_is_ready(cluster):
    deploy_database(cluster)
    cluster.recover("a")
    cluster.set_node("new-a", state=NodeState.UNKNOWN)
    assert not restore_planner.plan(cluster.now, cluster.state).changes


def test_restore_is_not_suggested_for_an_excluded_volume(cluster):
    settings = SnapshotSettings(repository=REPOSITORY, exclude=("d*",))
    cluster.put(Put(replace(cluster.state.cluster, snapshots=settings)))
    home = deploy_database(cluster)
    cluster.snapshot(without=("data",))
    cluster.lose(home)
    assert "which is down" in cluster.reasons()
    assert "snapshot restore" not in cluster.reasons()


def test_copy_on_a_lost_node_is_not_suggested_when_the_next_node_fails(cluster):
    cluster.lose(deploy_database(cluster))
    cluster.request()
    cluster.finish_restores()
    cluster.lose(*cluster.where())
    assert "snapshot restore" in cluster.reasons()
    assert "volume use" not in cluster.reasons()


@pytest.mark.parametrize("snapshot_is_newer", [False, True])
def test_advice_recommends_the_newest_data_and_following_it_works(cluster, snapshot_is_newer):
    old = deploy_database(cluster)
    cluster.advance(3600)
    home = cluster.move(old, other_than(old))
    cluster.advance(3600)
    if snapshot_is_newer:
        cluster.snapshot()
        cluster.hold(old)  # an export, which writes to the old copy's record
        cluster.release(old)
    cluster.advance(600)
    cluster.lose(home)
    restore = f"'swarmpy snapshot restore --from {home} data'"
    use = f"'swarmpy volume use --node {old} data'"
    recommended, _, listed = cluster.reasons().partition(". What is left, newest first: ")
    assert recommended.endswith(f"if it is gone, run {restore if snapshot_is_newer else use}")
    assert f"with {use if snapshot_is_newer else restore}; or start empty" in listed
    assert ("(10 minutes before the loss)" if snapshot_is_newer else "(2 hours before the loss)") in listed
    assert "(70 minutes before the loss)" in listed
    cluster.request(source=home)
    cluster.finish_restores()
    assert len(cluster.data()) == 1
    assert old not in cluster.where()


@pytest.mark.parametrize("names_node", [False, True])
def test_restore_goes_to_a_node_with_an_old_copy_if_no_other_is_left(cluster, names_node):
    old = deploy_database(cluster)
    home = cluster.move(old, other_than(old))
    for node in {"w1", "w2", "w3"} - {old}:
        cluster.lose(node)
    assert f"'swarmpy snapshot restore --from {home} data'" in cluster.reasons()
    cluster.request(source=home, node=old if names_node else "")
    cluster.finish_restores()
    assert cluster.data() == [[f"data@{old}", f"wal@{old}"]]


def test_no_snapshot_is_recommended_that_was_never_taken(cluster):
    cluster.deploy(stateful())
    cluster.lose(*cluster.where())
    assert "snapshot restore" not in cluster.reasons()


def test_restored_task_is_not_said_to_lack_its_data(cluster):
    home = deploy_database(cluster)
    cluster.lose(home)
    cluster.request()
    cluster.finish_restores()
    assert cluster.notes() == ""
    [restored] = cluster.where()
    cluster.move(restored, *({"w1", "w2", "w3"} - {home, restored}))
    assert cluster.notes() == ""
    cluster.set_node(home, state=NodeState.READY)
    assert f"on node {home} may have later changes" in cluster.notes()


def test_restored_cluster_has_its_data_and_knows_its_snapshot(cluster):
    deploy_database(cluster)
    later = tuple(replace(one, taken_at=one.taken_at + SECOND) for one in cluster.manifest.volumes)
    cluster.manifest = replace(cluster.manifest, volumes=later)
    cluster.recover("a")
    cluster.finish_restores()
    assert (len(cluster.data()), cluster.notes()) == (1, "")
    protection = status.protections(cluster.now, cluster.state)["data", "node-new-a"]
    assert protection.entry.taken_at == later[0].taken_at


def test_moved_volume_keeps_its_last_snapshot(cluster):
    old = deploy_database(cluster)
    home = cluster.move(old, other_than(old))
    cluster.set_node(old, state=NodeState.DOWN)
    cluster.remove_node(old)
    assert cluster.state.volume_on("data", f"node-{old}") is None
    protection = status.protections(cluster.now, cluster.state)["data", f"node-{home}"]
    assert (protection.health, protection.entry.restic_id) == ("ok", f"data@{old}")
    assert protection.entry.directory == old, "where that restic snapshot is"


def deploy_with_bind(cluster):
    """Deploy `db` with a volume and a bind mount, and `proxy`, which reads a folder in the latter."""
    cluster.deploy(stateful(mounts=[mount("data"), {"Type": "bind", "Source": "/srv/db", "Target": "/db"}]))
    [home] = cluster.where()
    reader = {"Type": "bind", "Source": "/srv/db/public", "Target": "/www", "ReadOnly": True}
    here = {"Placement": {"Constraints": [f"node.hostname=={home}"]}}
    cluster.deploy(stateful("proxy", mounts=[reader], template=here))
    cluster.snapshot()
    (volume,) = cluster.manifest.volumes
    entries = volume, replace(volume, name="/srv/db", restic_id="files")
    cluster.manifest = replace(cluster.manifest, volumes=entries)
    return home


def test_a_bind_source_is_restored_with_its_tasks_stopped_until_it_is_whole(cluster):
    home = deploy_with_bind(cluster)
    cluster.request("/srv/db", overwrite=True)
    (volume,) = cluster.state.restoring_volumes()
    cluster.hold(home, "/srv/db")
    cluster.settle()
    assert (cluster.where(), cluster.where("proxy")) == ([], [])
    cluster.report_restore(volume, phase="failed", written=True, error="the disk failed")
    cluster.release(home, "/srv/db")
    cluster.advance(120)
    cluster.settle()
    assert cluster.where() == []
    cluster.finish_restores()
    assert (cluster.where(), cluster.where("proxy")) == ([home], [home])
    assert cluster.content == {(f"node-{home}", "/srv/db"): "files"}
    assert [item.name for item in cluster.state.volumes] == ["data"]


@pytest.mark.parametrize("named", ["data", "/srv/db", None])
def test_a_lost_nodes_bind_source_and_volume_return_together(cluster, named):
    home = deploy_with_bind(cluster)
    cluster.submit(c.RemoveService(service=cluster.state.service_named("proxy").id))
    cluster.settle()
    if named:
        cluster.lose(home)
        cluster.request(named)
    else:
        cluster.recover("a")
        cluster.join("b")
    cluster.finish_restores()
    [new] = cluster.where()
    assert new != home
    assert cluster.content == {(f"node-{new}", "data"): f"data@{home}", (f"node-{new}", "/srv/db"): "files"}
    if named:
        cluster.set_node(home, state=NodeState.READY)
        cluster.deploy(cluster.state.service_named("db").spec.replace("app:1", "app:2"))
        assert cluster.where() == [new]
