"""When a cluster with no settings takes snapshots, what they hold, and how a gap is reported."""

import json
import re

import pytest
from msgspec.structs import replace

from swarmpy.features.snapshots.plan import admission, schedule, scopes, selection, status, verification
from swarmpy.features.snapshots.plan.manifest import Results, conclude
from swarmpy.features.snapshots.plan.problems import snapshot_problems
from swarmpy.features.snapshots.plan.risks import unprotected_volumes, unsaved_volumes
from swarmpy.features.stacks.plan.releases import coverage
from swarmpy.model import commands as c
from swarmpy.model.commands import SetChoices
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import (
    Follow,
    Repository,
    Snapshot,
    SnapshotScope,
    SnapshotSettings,
    VolumeSnapshot,
)
from swarmpy.model.snapshots import ResticSnapshot, stored_name
from swarmpy.model.streams.snapshots import Outcome
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.plan.access.snapshots import narrowed_runs, redacted_settings
from swarmpy.plan.admission import release_data
from swarmpy.plan.problem_types import DAY, HOUR, MINUTE, Facts
from swarmpy.plan.volumes.data import classify
from swarmpy.plan.volumes.saved import data_of, failures
from swarmpy.state.changes import Put
from tests.plan.harness import SECOND
from tests.plan.volumes.harness import VolumeHarness, mount, stateful
from tests.plan.volumes.image_volumes import NAME, cache, report

BIND = {"Type": "bind", "Source": "/srv/media", "Target": "/media"}
DATA, MEDIA = LocalVolume(name="data"), LocalVolume(name="/srv/media", size=5)


class Cluster(VolumeHarness):
    def __init__(self):
        super().__init__(new=True)
        self.configure()

    def configure(self, location="built-in", **fields):
        repository = Repository(location=location, password="p")
        fields |= {"schedule": "@hourly", "since": self.now}
        self.settings = SnapshotSettings(repository=repository, **fields)
        self.put(Put(replace(self.state.cluster, snapshots=self.settings)))

    def snapshot(self, *listing, errors=(), **outcome):
        """Take a scheduled snapshot, for which the node of `db` has this listing."""
        node_id = self.slots()[0].node_id
        run = Snapshot(id=f"s{self.now}", scheduled=True, requested_at=self.now, started_at=self.now)
        results = Results(selection.select(self.state, self.settings, {node_id: listing}), errors=errors)
        stored = []
        for key in results.selection.volumes:
            name = stored_name(key[0])
            results.outcomes[key] = Outcome(name=key[0], restic_id=name, **outcome)
            results.instants[key] = self.now
            tags = "volume", f"volume={name}", f"node={node_id}"
            stored.append(ResticSnapshot(id=name, time=self.now, host="h", tags=tags, directory=name))
        _, run = conclude(self.now, self.state, run, results, None, stored)
        self.put(Put(replace(run, restic_id="manifest")))
        return run

    def due_in(self):
        due = schedule.due_at(self.now, self.state)
        return due - self.now if due else None

    def reports(self):
        facts = Facts(self.now, self.now, self.state, None, frozenset(), {})
        return [*snapshot_problems(facts), *unprotected_volumes(facts)], list(unsaved_volumes(facts))


@pytest.fixture
def cluster():
    return Cluster()


def test_nothing_is_due_without_data_and_new_data_does_not_wait_for_the_hour(cluster):
    scratch = mount("cache") | {"VolumeOptions": {"Labels": {"io.swarmpy.snapshot": "false"}}}
    cluster.deploy(stateful("web", mounts=[scratch, BIND | {"ReadOnly": True}]))
    cluster.advance(3 * DAY // SECOND)
    assert (cluster.due_in(), cluster.reports()) == (None, ([], []))
    cluster.deploy(stateful())
    assert MINUTE < cluster.due_in() <= 2 * MINUTE
    assert cluster.reports() == ([], [])
    cluster.advance((HOUR - cluster.now % HOUR) // SECOND + 600)
    cluster.snapshot(DATA)
    assert 49 * MINUTE < cluster.due_in() < 51 * MINUTE
    cluster.deploy(stateful(mounts=[mount(), BIND]))
    assert cluster.due_in() <= 2 * MINUTE
    assert {name for name, _ in schedule.recent(cluster.now, cluster.state, cluster.settings)} == {"data"}
    cluster.advance(120)
    cluster.snapshot(DATA, MEDIA, error="no room")
    assert cluster.due_in() > 40 * MINUTE, "a failure waits for the schedule"


def test_a_snapshot_before_a_release_does_not_postpone_the_first(cluster):
    cluster.deploy(stateful())
    cluster.put(
        Put(
            replace(
                cluster.snapshot(DATA), scope=SnapshotScope(reason="release"), scheduled=False, restic_id="m"
            )
        )
    )
    assert cluster.due_in() <= 2 * MINUTE
    assert not schedule.recent(cluster.now, cluster.state, cluster.settings)


@pytest.mark.parametrize(
    ("costs", "hours"),
    [([5, 25], [1, 1]), ([0, 1, 100], [1, 1, 3]), ([30] * 4, [4, 4, 3, 3]), ([1, 5000], [1, 24])],
)
def test_costly_volumes_are_taken_less_often_but_daily(costs, hours):
    entries = [VolumeSnapshot(name=str(n), node_id="n", cost=cost * SECOND) for n, cost in enumerate(costs)]
    rests = schedule.rests([*entries, VolumeSnapshot(name="other", node_id="m", cost=36 * SECOND)])
    assert rests.pop(("other", "m")) == 0
    found = [rests[one.name, "n"] // HOUR + 1 for one in entries]
    assert sorted(found) == sorted(hours)
    assert 24 in found or sum(cost / every for cost, every in zip(costs, found, strict=True)) <= 36


def test_a_costly_volume_is_not_overdue_while_it_rests(cluster):
    cluster.deploy(stateful())
    cluster.snapshot(DATA, cost=5000 * SECOND)

    def after(hours):
        now = cluster.now + hours * HOUR
        (protection,) = status.protections(now, cluster.state).values()
        return len(schedule.recent(now, cluster.state, cluster.settings)), protection.health

    assert [after(23), after(24), after(26)] == [(1, "ok"), (0, "ok"), (0, "overdue")]


@pytest.mark.parametrize("listing", [(), (DATA,), (MEDIA,)])
def test_a_snapshot_without_data_that_a_service_needs_is_not_complete(cluster, listing):
    cluster.deploy(stateful(mounts=[mount(), BIND]))
    run = cluster.snapshot(*listing)
    assert (run.state, "it is gone from its node" in run.errors[0]) == ("partial", True)
    cluster.advance(1)
    assert cluster.snapshot(DATA, MEDIA, LocalVolume(name="lost+found")).state == "complete"
    cluster.submit(c.RemoveService(service=cluster.state.service_named("db").id))
    assert not selection.select(cluster.state, cluster.settings, {"node-w1": ()}).errors


@pytest.mark.parametrize("location", ["built-in", "/mnt/backup"])
def test_without_a_large_folder_a_snapshot_is_partial_and_a_risk_until_the_user_decides(cluster, location):
    cluster.configure(location)
    cluster.deploy(stateful(mounts=[mount(), BIND]))
    key = "/srv/media", cluster.slots()[0].node_id
    cluster.advance(3 * DAY // SECOND)
    run = cluster.snapshot(DATA, replace(MEDIA, size=11 << 30))
    assert (run.state, run.stored, status.last_complete(cluster.state)) == ("partial", 1, None)
    assert re.match(r"volume /srv/media on w.: it is over 10 GB", run.errors[0])
    problems, (risk,) = cluster.reports()
    assert (problems, risk.name, risk.label) == ([], "/srv/media", "No recent snapshot of 11GiB")
    assert "--include" in risk.fix
    assert not status.is_overdue(cluster.now, cluster.state)
    for field, stored in (("include", 2), ("exclude", 1)):
        cluster.advance(1)
        cluster.configure(location, **{field: ("/srv/*",)})
        assert selection.bind_paths(cluster.state, cluster.settings) == {key: False}
        run = cluster.snapshot(DATA, replace(MEDIA, size=None))
        assert (run.state, run.stored, cluster.reports()) == ("complete", stored, ([], []))


def test_a_block_device_is_lacking_only_while_a_service_writes_to_it(cluster):
    options = {"type": "ext4", "device": "/dev/sdb"}
    cluster.deploy(stateful(mounts=[mount(), mount("disk", **options) | {"Target": "/disk"}]))
    unused = LocalVolume(name="unused", on_disk=False, options=options)
    run = cluster.snapshot(DATA, unused, replace(unused, name="disk"))
    assert [error.partition(" on ")[0] for error in run.errors] == ["volume disk"]
    assert cluster.reports()[0] == []


def test_what_is_left_out_is_named_and_the_snapshot_is_complete(cluster):
    logs = BIND | {"Source": "/srv/logs", "Target": "/var/log/app"}
    system = BIND | {"Source": "/sys/fs", "Target": "/mine"}
    remote = mount("nfs", type="nfs", o="addr=192.0.2.9", device=":/") | {"Target": "/nfs"}
    cluster.configure(exclude=("/srv/media",))
    cluster.deploy(stateful(mounts=[mount(), BIND, logs, system, remote]))
    run = cluster.snapshot(DATA, MEDIA)
    reasons = {"/srv/logs": "scratch", "/srv/media": "", "/sys/fs": "system", "nfs": "remote"}
    assert {one.name: one.left_out for one in run.volumes if one.method == "excluded"} == reasons
    assert (run.state, run.stored) == ("complete", 1)


def test_a_folder_with_a_template_is_lacking_unless_it_is_called_scratch(cluster):
    cluster.deploy(stateful(mounts=[BIND | {"Source": "/srv/{{.Task.Slot}}"}]))
    assert [error.partition(" on ")[0] for error in cluster.snapshot().errors] == ["volume db:/media"]
    cluster.submit(SetChoices(name="db", choices=("scratch=/media",)))
    assert cluster.snapshot().state == "complete"


def test_a_folder_with_a_template_is_lacking_also_while_its_task_is_not_healthy(cluster):
    cluster.deploy(stateful(mounts=[BIND | {"Source": "/srv/{{.Task.Slot}}"}]))
    (task,) = cluster.slots()
    status = replace(task.status, state=TaskState.STARTING)
    cluster.put(Put(replace(task, status=status)))
    assert [error.partition(" on ")[0] for error in cluster.snapshot().errors] == ["volume db:/media"]


@pytest.mark.parametrize("with_data", [0, 1])
def test_an_image_volume_is_lacking_if_any_replica_on_the_node_has_data_in_it(cluster, with_data):
    placement = {"Placement": {"Constraints": ["node.hostname==w1"]}}
    cluster.deploy(stateful("db", 2, mounts=[BIND | {"ReadOnly": True}], affinity="none", template=placement))
    for number, task in enumerate(cluster.slots()):
        empty = () if number == with_data else ("/state",)
        cluster.put(
            Put(replace(task, status=replace(task.status, image_volumes=("/state",), empty_volumes=empty)))
        )
    assert {name for name, _ in selection.select(cluster.state, cluster.settings, {}).errors} == {"db:/state"}


def test_an_image_volume_that_no_task_keeps_is_lacking_once_it_has_data(cluster):
    cluster.deploy(stateful(mounts=[BIND | {"ReadOnly": True}], affinity="none"))
    for task in cluster.state.tasks:
        cluster.put(Put(replace(task, status=replace(task.status, image_volumes=("/state",)))))
    found = selection.select(cluster.state, cluster.settings, {})
    assert {name for name, _ in found.errors} == {"db:/state"}
    for task in cluster.state.tasks:
        cluster.put(Put(replace(task, status=replace(task.status, empty_volumes=("/state",)))))
    assert not selection.select(cluster.state, cluster.settings, {}).errors


@pytest.mark.parametrize("replicas", [1, 2])
def test_an_image_volume_is_lacking_until_its_slot_keeps_it(cluster, replicas):
    cluster.deploy(cache(replicas=replicas))
    task = cluster.slots()[0]
    status = replace(task.status, state=TaskState.STARTING, image_volumes=("/data",))
    cluster.put(Put(replace(task, status=replace(status, reusable_volumes=(("/data", NAME),)))))
    run = cluster.snapshot(LocalVolume(name=NAME))
    assert (run.state, [one.name for one in run.volumes if one.error]) == ("partial", ["db:/data"])
    assert ["no slot keeps it yet" in risk.fix for risk in cluster.reports()[1]] == [True]
    cluster.put(Put(task))
    report(cluster)
    assert cluster.reports() == ([], [])
    run = cluster.snapshot(LocalVolume(name=NAME))
    assert (run.state, run.stored) == ("complete", 1)


def test_the_snapshot_before_a_release_lacks_what_it_does_not_try(cluster):
    cluster.deploy(stateful())
    keys = ("data", cluster.slots()[0].node_id), ("lost", "removed-node")
    run = Snapshot(id="s", scope=SnapshotScope(reason="release", volumes=keys))
    run, (warning,) = scopes.narrowed(cluster.state, cluster.settings, run)
    assert (run.keys, [one.name for one in run.volumes if one.error]) == (keys[:1], ["lost"])
    assert ("lost" in warning, failures(run)) == (True, {}), "it holds no release up"


@pytest.mark.parametrize(("rest", "reason"), [(None, "another snapshot"), (0, "was not due"), (HOUR, "")])
def test_a_skipped_volume_makes_a_snapshot_partial_unless_it_is_costly(cluster, rest, reason):
    cluster.configure("/mnt/backup")
    cluster.deploy(stateful())
    key = "data", cluster.slots()[0].node_id
    found = selection.select(cluster.state, cluster.settings, {key[1]: [DATA]})
    selection.postpone(found, {} if rest is None else {key: rest}, {key})
    run = Snapshot(id="s", scheduled=True, started_at=cluster.now)
    manifest, run = conclude(cluster.now, cluster.state, run, Results(found), None, [])
    cluster.put(Put(replace(run, restic_id="manifest")))
    assert (run.state == "complete", "complete" in manifest.tags, not run.skipped) == (not reason,) * 3
    assert reason in "".join(run.skipped)
    assert cluster.reports() == ([], [])


def test_a_cluster_state_that_was_not_stored_is_a_problem(cluster):
    cluster.deploy(stateful())
    cluster.snapshot(DATA, errors=["the cluster state: no room"], error="too large")
    (problem, of_volume), _ = cluster.reports()
    assert (problem.detail, of_volume.name) == ("none is complete; the cluster state: no room", "data")


def test_data_without_a_snapshot_is_a_problem_with_its_name_and_cure(cluster):
    cluster.configure(exclude=("cache-*",))
    cluster.deploy(stateful(mounts=[mount(), BIND]))
    cluster.advance(120)
    cluster.snapshot(DATA, MEDIA, error="no room: free some")
    (media, data), risks = cluster.reports()
    assert (media.name, data.name, data.label, risks) == ("/srv/media", "data", "No recent snapshot", [])
    assert data.detail.endswith("it has none; the latest attempt failed: no room: free some")
    assert data.fix.endswith("--exclude 'cache-*,data'"), "the flag replaces the list"


def test_one_failure_is_a_risk_until_the_last_snapshot_is_overdue(cluster):
    cluster.deploy(stateful())
    good = cluster.snapshot(DATA)

    def fail_after(seconds):
        cluster.advance(seconds)
        volumes = tuple(replace(one, error="too slow") for one in good.volumes)
        cluster.put(Put(replace(good, restic_id="manifest", started_at=cluster.now, volumes=volumes)))
        return tuple(map(len, cluster.reports()))

    assert [fail_after(600), fail_after(7200)] == [(0, 1), (1, 0)]


def test_empty_data_is_no_problem(cluster):
    cluster.deploy(stateful())
    cluster.snapshot(replace(DATA, empty=True), error="restic is not installed")
    assert cluster.reports()[0] == []


@pytest.mark.parametrize("location", ["built-in", "/mnt/backup"])
def test_a_node_that_is_down_raises_no_second_problem_and_its_return_a_snapshot(cluster, location):
    def set_state(state):
        node = cluster.state.nodes[cluster.slots()[0].node_id]
        cluster.put(Put(replace(node, status=replace(node.status, state=state, since=cluster.now))))

    settings = replace(cluster.settings, repository=Repository(location=location, password="p"))
    cluster.put(Put(replace(cluster.state.cluster, snapshots=settings)))
    cluster.deploy(stateful())
    cluster.advance((HOUR - cluster.now % HOUR) // SECOND + 600)
    cluster.snapshot(DATA, error="the node is down")
    set_state(NodeState.DOWN)
    assert cluster.reports()[0] == []
    cluster.now += 5 * MINUTE
    set_state(NodeState.READY)
    assert cluster.due_in() == 0
    assert "No recent snapshot" not in [problem.label for problem in cluster.reports()[0]]


def test_network_storage_is_a_risk_until_it_is_excluded(cluster):
    driver = {"Name": "local", "Options": {"type": "nfs", "o": "addr=10.0.0.9", "device": ":/export"}}
    cluster.deploy(stateful(mounts=[mount("shared") | {"VolumeOptions": {"DriverConfig": driver}}]))
    problems, (risk,) = cluster.reports()
    assert (problems, risk.name) == ([], "shared")
    cluster.configure(exclude=("shared",))
    assert cluster.reports() == ([], [])


def test_a_stacks_long_snapshot_holds_up_only_retention_and_verification(cluster):
    cluster.deploy(stateful())
    first = replace(cluster.snapshot(DATA), restic_id="manifest")
    key = "data", cluster.slots()[0].node_id
    cluster.advance(14 * DAY // SECOND)
    scope = SnapshotScope(reason="request", stack="app", volumes=(key,))
    cluster.put(
        Put(Snapshot(id="long", state="running", scope=scope)), Put(Snapshot(id="check", verify=True))
    )
    assert (schedule.next_run(cluster.state), verification.due(cluster.now, cluster.state)) == (None, 0)
    cluster.put(Put(Snapshot(id="next", scheduled=True)))
    assert schedule.next_run(cluster.state).id == "next"

    record = next(one.admit for one in admission.COMMANDS if one.command is c.RecordSnapshot)
    for run in (replace(first, id="next"), replace(first, retention="done", volumes=())):
        cluster.put(*record(cluster.now, cluster.state, c.RecordSnapshot(snapshot=run))[0])
    assert cluster.state.snapshots["next"].volumes, "the late retention of an older one takes nothing away"


@pytest.mark.parametrize("options", [{"affinity": "none"}, {"replicas": None}])
def test_a_folder_is_read_although_no_task_stays_with_it(cluster, options):
    cluster.deploy(stateful(mounts=[BIND], **options))
    keys = {("/srv/media", task.node_id) for task in cluster.state.tasks}
    assert selection.bind_paths(cluster.state, cluster.settings).keys() == keys
    assert cluster.due_in() is not None


def test_the_data_of_a_task_that_was_never_healthy_is_read_and_holds_no_repair_up(cluster):
    cluster.submit(c.CreateService(id="db", spec=stateful(mounts=[mount(), BIND])))
    cluster.plan()
    cluster.survey()
    cluster.plan()
    (task,) = cluster.state.tasks
    started = replace(task.status, state=TaskState.STARTING, container_id="one")
    cluster.put(Put(replace(task, status=started)))
    assert not any(one.users for one in (*cluster.state.volumes, *cluster.state.bind_sources))
    assert {name for name, _ in data_of(cluster.state, {"db"})} == {"data", "/srv/media"}
    assert cluster.due_in() is not None
    assert cluster.snapshot(DATA, MEDIA).stored == 2
    assert selection.select(cluster.state, cluster.settings, {task.node_id: "down"}).errors.keys() == {
        ("data", task.node_id),
        ("/srv/media", task.node_id),
    }
    repair = c.CreateService(id="db", spec=stateful(mounts=[mount(), BIND], image="app:2"))
    need = release_data.need(cluster.state, [repair])
    assert (len(need.scope.volumes), need.required) == (2, {})


@pytest.mark.parametrize("is_data", [True, False])
def test_redis_is_data_unless_it_is_called_scratch(cluster, is_data):
    cluster.deploy(cache())
    if not is_data:
        cluster.submit(SetChoices(name="db", choices=("scratch=/data",)))
    report(cluster)
    assert cluster.snapshot(LocalVolume(name=NAME)).stored == is_data
    assert [item.holds_data for item in classify(cluster.state, cluster.slots()[0])] == [is_data]


@pytest.mark.parametrize("parent", ["", "shop"])
def test_a_previews_unnamed_volumes_are_not_stored(cluster, parent):
    cluster.put(Put(Follow(id="shop-x", parent=parent)))
    raw = json.loads(stateful(mounts=[{"Type": "volume", "Target": "/anonymous"}]))
    raw["Labels"] = {"com.docker.stack.namespace": "shop-x"}
    cluster.deploy(json.dumps(raw))
    report(cluster)
    listing = [LocalVolume(name=volume.name) for volume in cluster.state.volumes]
    assert (len(listing), cluster.snapshot(*listing).stored) == (2, 0 if parent else 2)


def test_a_deployer_learns_of_its_own_volumes_only_and_gets_no_command_of_an_admin(cluster):
    cluster.deploy(stateful())
    run = cluster.snapshot(DATA, error="no room on w1")
    run = replace(run, restic_id="m", lost=("data before it shrank by half", "other before it was removed"))
    (seen,) = narrowed_runs([run], (), {"data"})
    cluster.put(Put(seen), Put(replace(cluster.state.cluster, snapshots=redacted_settings(cluster.settings))))
    (problem,), _ = cluster.reports()
    assert (seen.lost, problem.name, problem.fix[:12]) == (run.lost[:1], "data", "ask an admin")


def in_shop(text):
    return json.dumps(json.loads(text) | {"Labels": {"com.docker.stack.namespace": "shop"}})


@pytest.mark.parametrize("is_neighbours", [False, True])
def test_a_stack_returns_to_a_snapshot_from_before_its_images_volume_was_written(cluster, is_neighbours):
    if is_neighbours:
        cluster.deploy(in_shop(stateful("files")))
    own = BIND | {"ReadOnly": is_neighbours}
    cluster.deploy(in_shop(stateful(mounts=[own])))
    report(cluster, empty=True)
    cluster.settle()
    key = NAME, cluster.slots()[0].node_id
    update = c.CreateService(id="db", spec=in_shop(stateful(mounts=[own], image="app:2")))
    need = release_data.need(cluster.state, [update])
    run, warnings = scopes.narrowed(cluster.state, cluster.settings, Snapshot(id="s", scope=need.scope))
    assert (key in run.keys, key in need.required, warnings) == (True, False, [])
    listed = {key[1]: [LocalVolume(name=NAME)]}
    assert key in selection.select(cluster.state, cluster.settings, listed).volumes
    assert key not in selection.select(cluster.state, cluster.settings, {key[1]: "down"}).errors
    report(cluster)
    assert coverage.why_not_undoable(cluster.state, "shop", set(run.keys), cluster.now + 1) == ""


def test_an_unwritten_volume_alone_is_no_data_and_is_excluded_only_until_it_is_written(cluster):
    cluster.deploy(stateful(mounts=[BIND | {"ReadOnly": True}]))
    report(cluster, empty=True)
    cluster.settle()
    assert (data_of(cluster.state, {"db"}), cluster.due_in()) == ({}, None)
    assert [one.left_out for one in cluster.snapshot(LocalVolume(name=NAME)).volumes] == ["unwritten"]
    assert [one.health for one in status.protections(cluster.now, cluster.state).values()] == ["excluded"]
    report(cluster)
    assert [one.health for one in status.protections(cluster.now, cluster.state).values()] == ["pending"]
