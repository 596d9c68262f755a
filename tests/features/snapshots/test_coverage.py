"""When a cluster with no settings takes snapshots, what they hold, and how a gap is reported."""

import pytest
from msgspec.structs import replace

from swarmpy.features.snapshots.plan import schedule, selection, status
from swarmpy.features.snapshots.plan.manifest import Results, conclude
from swarmpy.features.snapshots.plan.problems import snapshot_problems
from swarmpy.features.snapshots.plan.risks import unsaved_volumes
from swarmpy.model import commands as c
from swarmpy.model.objects import Repository, Snapshot, SnapshotScope, SnapshotSettings, VolumeSnapshot
from swarmpy.model.snapshots import ResticSnapshot, stored_name
from swarmpy.model.streams.snapshots import Outcome
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.plan.problem_types import DAY, HOUR, MINUTE, Facts
from swarmpy.state.changes import Put
from tests.plan.harness import SECOND
from tests.plan.volumes.harness import VolumeHarness, mount, stateful

BIND = {"Type": "bind", "Source": "/srv/media", "Target": "/media"}
DATA, MEDIA = LocalVolume(name="data"), LocalVolume(name="/srv/media", size=5)


class Cluster(VolumeHarness):
    def __init__(self):
        super().__init__(new=True)
        self.configure()

    def configure(self, **fields):
        repository = Repository(location="built-in", password="p")
        fields |= {"schedule": "@hourly", "since": self.now, "legacy_nodes": ()}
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
        return list(snapshot_problems(facts)), list(unsaved_volumes(facts))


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


def test_a_large_bind_mount_is_a_risk_until_the_user_decides(cluster):
    cluster.deploy(stateful(mounts=[BIND]))
    node_id = cluster.slots()[0].node_id
    assert cluster.snapshot(replace(MEDIA, size=11 << 30)).state == "complete"
    problems, (risk,) = cluster.reports()
    assert (problems, risk.name, risk.label) == ([], "/srv/media", "No recent snapshot of 11GiB")
    assert "--include PATH" in risk.fix
    for field, stored in (("include", 1), ("exclude", 0)):
        cluster.advance(1)
        cluster.configure(**{field: ("/srv/*",)})
        assert selection.bind_paths(cluster.state, cluster.settings, node_id) == {"/srv/media": False}
        assert cluster.snapshot(replace(MEDIA, size=None)).stored == stored
        assert cluster.reports() == ([], [])


def test_a_cluster_state_that_was_not_stored_is_a_problem(cluster):
    cluster.deploy(stateful())
    cluster.snapshot(DATA, errors=["the cluster state: no room"], error="too large")
    (problem,), (risk,) = cluster.reports()
    assert (problem.detail, risk.fix) == ("none is complete; the cluster state: no room", "too large")


def test_what_cannot_be_protected_is_one_risk_and_no_problem(cluster):
    cluster.deploy(stateful(mounts=[mount(), BIND]))
    for _ in range(4):
        cluster.advance(3600)
        cluster.snapshot(replace(DATA, size=1 << 30), MEDIA, error="no room: free some")
        problems, (risk,) = cluster.reports()
        assert (problems, risk.label, risk.fix) == ([], "No recent snapshot of 1GiB", "no room: free some")


@pytest.mark.parametrize(
    "spec",
    [
        stateful(mounts=[BIND], affinity="none"),
        stateful(mounts=[BIND], replicas=None),
        stateful(mounts=[BIND | {"Source": "/var/log/app"}]),
    ],
)
def test_only_a_pinned_bind_mount_is_read(cluster, spec):
    cluster.deploy(spec)
    assert not any(
        selection.bind_paths(cluster.state, cluster.settings, one.id) for one in cluster.state.nodes
    )
    assert cluster.due_in() is None
