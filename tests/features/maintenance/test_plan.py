"""The order of the nodes, the quorum's margin, what goes down, and what a second run has left to do."""

from dataclasses import replace

import pytest

from swarmpy.features.maintenance.plan import downtime, order
from swarmpy.features.maintenance.plan.cluster import Cluster, Node, Service
from swarmpy.model.labels import ROUTES_LABEL, reboot
from swarmpy.model.labels.reboot import Reboot
from swarmpy.model.reasons import ProblemReason

DATA = {"Type": "volume", "Source": "data"}
NFS = DATA | {"VolumeOptions": {"DriverConfig": {"Options": {"type": "nfs", "o": "addr=nas"}}}}
ROUTED = {"Labels": {ROUTES_LABEL: "shop.test"}}


def cluster_of(*roles, version="0.7.0", running=1):
    nodes = {f"n{n}": Node(f"n{n}", f"n{n}", manager=role, version=version) for n, role in enumerate(roles)}
    return Cluster(0, nodes, {"s": Service("s", "app", running, running)})


def workload(*mounts, here=1, replicas=1, findings=(), **spec):
    template = {"ContainerSpec": {"Mounts": list(mounts)}}
    spec |= {"Name": "app", "TaskTemplate": template, "Mode": {"Replicated": {"Replicas": replicas}}}
    return downtime.Workload([{"ID": "t", "ServiceID": "s", "Spec": template}] * here, {"s": spec}, findings)


def test_workers_go_first_then_followers_then_the_leader_and_this_machine_last():
    nodes = cluster_of("leader", "reachable", "", "reachable", "").nodes
    assert [node.id for node in order.in_order(nodes.values())] == ["n2", "n4", "n1", "n3", "n0"]
    assert [node.id for node in order.in_order(nodes.values(), "n2")] == ["n4", "n1", "n3", "n0", "n2"]
    unfinished = nodes | {"n3": replace(nodes["n3"], reboot=Reboot("a", 0, "active"))}
    assert order.in_order(unfinished.values())[0].id == "n3"


@pytest.mark.parametrize("count", range(1, 8))
def test_a_quorum_that_could_be_kept_is_never_given_up(count):
    for missing in range((count + 1) // 2):
        cluster = cluster_of("", "leader", *["reachable"] * (count - 1 - missing), *["unreachable"] * missing)
        assert order.quorum_outage(cluster, cluster.nodes["n0"]) == ""
        if count >= 3 and 2 * (count - missing - 1) <= count:
            with pytest.raises(order.Refusal, match="lose its quorum"):
                order.quorum_outage(cluster, cluster.nodes["n1"])
            assert order.quorum_outage(cluster, cluster.nodes[f"n{count}"]) == ""
        else:
            assert bool(order.quorum_outage(cluster, cluster.nodes["n1"])) == (count < 3)


@pytest.mark.parametrize(("running", "total", "is_short"), [(1, 3, True), (2, 3, False), (1, 1, False)])
def test_a_service_must_be_only_as_healthy_as_before(running, total, is_short):
    before = Cluster(0, {}, {"s": Service("s", "app", 2, 3)})
    after = Cluster(0, {}, {"s": Service("s", "app", running, total), "new": Service("new", "new", 0, 1)})
    assert bool(order.shortfalls(before, after)) == is_short


def test_a_continued_run_waits_only_for_copies_that_can_catch_up():
    cluster = cluster_of("leader", "")
    cluster.nodes["n2"] = Node("n2", "n2", state="down")
    others = {"paired": ("n1", "primary"), "peer-down": ("n2", "primary"), "retired": ("n1", "")}
    rows = [
        {"name": name, "node": {"id": key}, "replica": {"role": role}}
        for name, other in others.items()
        for key, role in (("n0", "secondary"), other)
    ]
    assert downtime.paired_with(rows, cluster, "n0") == {"paired"}


@pytest.mark.parametrize(
    ("running", "load", "reason"),
    [
        (1, workload(DATA), "its data is on n0"),
        (1, workload(NFS), "it stops before it starts on another node"),
        (1, workload(**ROUTED), None),
        (1, workload(UpdateConfig={"Order": "start-first"}), None),
        (2, workload(DATA), None),
        (2, workload(here=2), None),
        (2, workload(here=2, UpdateConfig={"Parallelism": 0}), "it stops before it starts on another node"),
        (2, workload(findings=[{"name": "app", "reason": ProblemReason.STAYS_DOWN, "detail": "x"}]), "x"),
        (2, workload(findings=[{"name": "app", "reason": ProblemReason.DOWN_WITHOUT_QUORUM}]), None),
    ],
)
def test_what_goes_down(running, load, reason):
    cluster = cluster_of("", "leader", running=running)
    assert downtime.outages(cluster, cluster.nodes["n0"], load, move_volumes=False).get("app") == reason


def test_a_node_is_paused_unless_no_other_could_take_its_tasks():
    clusters = (cluster_of("", "leader"), cluster_of("leader"))
    assert [downtime.availability_for(one, one.nodes["n0"]) for one in clusters] == ["pause", "active"]


def test_the_label_is_read_back_and_an_invalid_one_is_ignored():
    for planned in (Reboot("0a", 5), Reboot("0a", 5, "pause")):
        assert reboot.parse(str(planned)) == planned
    assert [reboot.parse(text) for text in ("", "yes", "0a,5,drain", "0a,-1")] == [None] * 4


@pytest.mark.parametrize(
    ("role", "state", "is_upgraded"),
    [("", "down", True), ("", "ready", False), ("unreachable", "down", False)],
)
def test_only_a_worker_that_is_down_cannot_keep_a_new_version_from_being_used(role, state, is_upgraded):
    cluster = cluster_of("leader", version="0.8.0")
    cluster.nodes["old"] = Node("old", "old", manager=role, state=state, version="0.7.0")
    assert cluster.is_upgraded_to("0.8.0") is is_upgraded
