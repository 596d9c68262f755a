"""Recovery from permanent quorum loss: one manager forces a new cluster, and the others rejoin Raft."""

import json

import pytest

from swarmpy.lab import nodes
from tests.e2e.cluster import Cluster, wait_until

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]


@pytest.mark.usefixtures("patience_with_nodes")
@pytest.mark.destructive
@pytest.mark.full
def test_force_new_cluster_keeps_state(cluster: Cluster) -> None:
    cluster.create(
        "kept", "--replicas", "2", "--constraint", "node.hostname!=m2", "--constraint", "node.hostname!=m3"
    )
    cluster.wait_running("kept", 2)
    before = {name: cluster.containers("kept", name) for name in ("m1", "w1", "w2")}
    for lost in ("m2", "m3"):
        cluster.kill(lost, "node")
    refused = cluster.swarmpy("service", "ls", check=False)
    assert "The swarm does not have a leader" in refused.stderr
    cluster.swarmpy("init", "--force-new-cluster")
    assert cluster.leader() == "m1"
    assert {name: cluster.containers("kept", name) for name in before} == before
    cluster.create("new", "--constraint", "node.role==worker")
    cluster.wait_running("new", 1)

    # They return with the old log, in which they have a quorum, and learn that their membership has ended.
    for back in ("m2", "m3"):
        cluster.start(back, "node")
    wait_until(
        lambda: "is no longer a Raft member" in cluster.swarmpy("node", "ls", node="m3", check=False).stderr,
        30,
        "m3 knows",
    )
    daemon = nodes.log_path(cluster.lab, cluster.lab.node("m3"), "daemon")
    wait_until(
        lambda: "is no longer a Raft member" in daemon.read_text(), 30, "m3's membership request was rejected"
    )
    kept = json.loads(cluster.exec_on("m3", "cat", "/var/lib/swarmpy/node.json").stdout)["record"]
    assert (kept["seat"], kept["logged"], kept["spent"]) == (0, True, False), (
        "the log is kept because it may hold newer entries"
    )
    assert ".log" in cluster.exec_on("m3", "ls", "/var/lib/swarmpy/raft/journal").stdout
    for back in ("m2", "m3"):
        cluster.swarmpy("node", "demote", back)
        wait_until(lambda: cluster.nodes()[back]["ManagerStatus"] == "", 30, f"{back} is a worker")  # noqa: B023 - called immediately
        cluster.swarmpy("node", "promote", back)
        wait_until(lambda: cluster.nodes()[back]["ManagerStatus"] == "Reachable", 45, f"{back} is a voter")  # noqa: B023
    cluster.kill("m1", "daemon")
    wait_until(
        lambda: cluster.swarmpy("service", "ls", node="m2", check=False).returncode == 0,
        20,
        "the others go on",
    )
    cluster.start("m1", "daemon")
    assert {name: cluster.containers("kept", name) for name in before} == before
