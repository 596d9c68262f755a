"""The definitions of problems and risks."""

import pytest
from msgspec.structs import replace

from swarmpy.features.snapshots.plan.risks import unprotected_volumes, unsaved_volumes
from swarmpy.features.snapshots.plan.status import protections
from swarmpy.model.disks import FILLING, FULL, DiskPressure
from swarmpy.model.labels.snapshots import VOLUME_LABEL
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import JobRun, JobRuns, Release, Snapshot, SnapshotSettings, User, VolumeSnapshot
from swarmpy.pki import ca
from swarmpy.plan.problem_types import DAY
from swarmpy.plan.problems.registry import find_problems
from swarmpy.plan.problems.risks import RISKS
from swarmpy.plan.problems.services import StatusCache
from swarmpy.state.changes import Put
from tests.features.rules import RULES
from tests.features.snapshots.repositories import REPOSITORY
from tests.plan.harness import PlanHarness, make_node, spec
from tests.plan.problems.harness import facts_of
from tests.plan.volumes import image_volumes
from tests.plan.volumes.harness import SharingHarness, VolumeHarness, mount, stateful, web


def found(cluster, cache=None):
    return [(item.severity, item.name, item.label) for item in find_problems(facts_of(cluster, cache), RULES)]


def risks(cluster):
    return {item.kind for source in (*RISKS, *RULES.risks) for item in source(facts_of(cluster))}


def test_a_lost_manager_comes_before_its_effects():
    cluster = PlanHarness(*(replace(make_node(name), manager_address="x") for name in ("m1", "m2", "m3")))
    cluster.create(spec("db", template={"Placement": {"Constraints": ["node.hostname==m3"]}}))
    cluster.run_agents()
    assert found(cluster) == []
    cluster.set_node("m3", state=NodeState.DOWN)
    assert found(cluster) == [
        ("critical", "m3", "Down"),
        ("critical", "db", "Unschedulable"),
        ("warning", "Cluster", "Quorum at risk"),
    ]
    assert [item.node_id for item in find_problems(facts_of(cluster), RULES)] == ["", "node-m3", "node-m3"]


def test_a_service_that_never_starts_is_down():
    cluster, cache = PlanHarness(make_node("w1")), StatusCache()
    cluster.create(spec("web"))
    cluster.advance(290)
    assert found(cluster, cache) == []
    cluster.advance(20)
    assert found(cluster, cache) == [("critical", "web", "Down")]
    cluster.run_agents()
    assert found(cluster, cache) == []


def test_a_service_whose_task_is_lost_and_not_replaced_is_down():
    cluster = PlanHarness(make_node("w1"))
    cluster.create(spec("web", template={"RestartPolicy": {"Condition": "none"}}))
    cluster.run_agents()
    cluster.set_node("w1", state=NodeState.DOWN)
    cluster.advance(61)
    assert ("critical", "web", "Down") in found(cluster)


def test_a_crash_loop_is_one_problem_throughout():
    cluster, cache = PlanHarness(make_node("w1")), StatusCache()
    key = cluster.create(spec("web"))
    cluster.run_agents()
    for _ in range(8):
        cluster.report(cluster.running(key)[0], TaskState.FAILED, "task: non-zero exit (1)")
        for step in (
            cluster.run_agents,
            lambda: cluster.advance(5),
            cluster.run_agents,
            lambda: cluster.advance(3),
        ):
            step()
            assert [item[1:] for item in found(cluster, cache)] == [("web", "Failing")]


@pytest.mark.parametrize(("last", "count"), [("running", 1), ("skipped", 1), ("succeeded", 0)])
def test_a_failed_run_is_a_problem_until_one_succeeds(last, count):
    cluster = PlanHarness(make_node("w1"))
    key = cluster.create(spec("backup", Mode={"ReplicatedJob": {}}))
    service = cluster.state.services[key]
    history = (JobRun(number=1, state="failed", reason="exit code 1"), JobRun(number=2, state=last))
    cluster.put(Put(replace(service, runs=JobRuns(history=history))))
    assert found(cluster) == [("warning", "backup", "Last run failed")] * count


def test_a_failed_release_shows_until_the_next_deployment_or_for_a_day():
    cluster = PlanHarness()
    cluster.put(
        Put(Release(id="a", stack="shop", number=1, source="deploy", state="failed", ended_at=cluster.now))
    )
    cluster.put(Put(Release(id="b", stack="shop", number=2, source="rollback", state="succeeded")))
    assert found(cluster) == [("warning", "shop", "Release 1 failed")]
    cluster.put(Put(Release(id="c", stack="shop", number=3, source="deploy", state="succeeded")))
    assert (found(cluster), len(find_problems(facts_of(cluster), RULES, superseded=True))) == ([], 1)
    cluster.now += DAY + 1
    assert find_problems(facts_of(cluster), RULES, superseded=True) == []


def test_an_update_that_fails_and_is_rolled_back():
    cluster, config = PlanHarness(make_node("w1")), {"FailureAction": "rollback", "Order": "start-first"}
    key = cluster.create(spec("web", UpdateConfig=config))
    cluster.run_agents()
    cluster.update(key, spec("web", image="app:2", UpdateConfig=config))
    cluster.report(
        max(cluster.live(key), key=lambda task: task.spec_version), TaskState.REJECTED, "no such image"
    )
    assert found(cluster) == [("warning", "web", "Update failed")]


@pytest.mark.parametrize(("level", "severity"), [(FILLING, "warning"), (FULL, "critical")])
def test_a_disk_that_is_filling(level, severity):
    cluster = PlanHarness(
        make_node("w1", disk=DiskPressure(level=level, path="/var/lib/docker", resource="space"))
    )
    [problem] = find_problems(facts_of(cluster), RULES)
    assert (problem.kind, problem.severity, "/var/lib/docker" in problem.detail) == ("disk", severity, True)


def test_certificates_near_expiry():
    cluster = PlanHarness()
    root = ca.CertificateAuthority.create(cluster.now).cert_pem.decode()
    cluster.put(
        Put(replace(cluster.state.cluster, root_cert=root)), Put(replace(make_node("w1"), certificate=root))
    )
    assert found(cluster) == []
    cluster.now += ca.ROOT_LIFETIME - 60 * DAY
    assert found(cluster) == [
        ("critical", "w1", "Certificate not renewed"),
        ("warning", "Cluster", "Root CA expiring"),
    ]


def test_a_user_near_expiry():
    cluster = PlanHarness()
    lifetimes = {"ci": cluster.now + 90 * DAY, "guest": cluster.now + DAY, "root": 0}
    cluster.put(
        *(Put(User(id=name, name=name, role="admin", expires_at=end)) for name, end in lifetimes.items())
    )
    assert found(cluster) == []
    cluster.now += 85 * DAY
    assert found(cluster) == [("warning", "ci", "User expiring")]


def test_a_route_that_cannot_get_a_certificate():
    cluster = PlanHarness(make_node("w1"))
    cluster.create(spec("web", 0, Labels={"io.swarmpy.routes": "shop.example.test,port=80,tls=secret:gone"}))
    assert found(cluster) == [("critical", "shop.example.test", "No certificate")]


@pytest.mark.parametrize(
    ("text", "kind", "expected"),
    [
        (stateful(affinity="preferred"), "volume-affinity", True),
        (stateful(replicas=2, affinity="none", mounts=[mount("d{{.Task.Slot}}")]), "volume-affinity", True),
        (stateful(affinity="none", mounts=[mount(type="nfs")]), "volume-affinity", False),
        (stateful(affinity="none", mounts=[mount() | {"Target": "/var/log/app"}]), "volume-affinity", False),
        (stateful(), "volume-affinity", False),
        (spec("web", 2, template={"Placement": {"Constraints": ["node.hostname==w1"]}}), "placement", True),
        (spec("web", 2), "placement", False),
        (spec("web", 1), "placement", False),
    ],
)
def test_risks_of_services(text, kind, expected):
    cluster = VolumeHarness(new=True)
    cluster.deploy(text)
    assert (kind in risks(cluster)) == expected


def test_a_volume_needs_a_recent_snapshot():
    cluster = VolumeHarness(new=True)

    def reasons():
        return [(item.name, item.detail.partition(",")[0]) for item in unsaved_volumes(facts_of(cluster))]

    cluster.deploy(stateful("shared", mounts=[mount("nas", type="nfs")]))
    assert reasons() == []
    cluster.deploy(stateful())
    assert reasons() == [("data", "snapshots are turned off")]
    cluster.put(Put(replace(cluster.state.cluster, snapshots=SnapshotSettings(repository=REPOSITORY))))
    remote = "nas", "network storage and plugins are left out"
    assert reasons() == [remote, ("data", "none was taken yet")]
    [volume] = cluster.state.volumes_named("data")
    entry = VolumeSnapshot(name="data", node_id=volume.node_id, taken_at=cluster.now, restic_id="v")
    cluster.put(
        Put(Snapshot(id="s", state="complete", restic_id="m", started_at=cluster.now, volumes=(entry,)))
    )
    assert (reasons(), list(unprotected_volumes(facts_of(cluster)))) == ([remote], [])
    cluster.now += 8 * DAY
    assert [item.name for item in unprotected_volumes(facts_of(cluster))] == ["data"]


@pytest.mark.parametrize("reason", ["image", "label", "pattern", "anonymous"])
def test_no_snapshot_is_advised_for_a_volume_that_it_would_leave_out(reason):
    cluster = SharingHarness()
    labelled = mount() | {"VolumeOptions": {"Labels": {VOLUME_LABEL: "false"}}}
    mounts = {"image": [], "label": [labelled], "pattern": [mount("cache-1")], "anonymous": [mount("c" * 64)]}
    cluster.deploy(stateful(mounts=mounts[reason]) if mounts[reason] else image_volumes.cache())
    if reason == "image":
        image_volumes.report(cluster, path="/var/cache/app")
    settings = SnapshotSettings(repository=REPOSITORY, exclude=("cache-*",))
    cluster.put(Put(replace(cluster.state.cluster, snapshots=settings)))
    assert [item.health for item in protections(cluster.now, cluster.state).values()] == ["excluded"]
    assert "volume-snapshot" not in risks(cluster)


def test_no_rebalance_is_advised_for_replicas_that_share_a_volume():
    cluster = SharingHarness()
    cluster.deploy(web(3))
    assert len(set(cluster.where("web"))) == 1
    assert "placement" not in risks(cluster)


@pytest.mark.parametrize("count", [1, 2, 3, 4])
def test_an_even_number_of_managers_is_a_risk(count):
    cluster = PlanHarness(*(replace(make_node(f"m{number}"), manager_address="x") for number in range(count)))
    assert ("managers" in risks(cluster)) == (count in (2, 4))
