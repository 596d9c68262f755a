"""Cloned and rejoined nodes, a pruned Engine, and platforms that follow the image."""

import json
import shutil

import pytest

from swarmpy.client.api import Client
from tests.e2e.cluster import WEB_1, WEB_2, Cluster, wait_until

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]


@pytest.mark.full
def test_platforms_follow_the_image(cluster: Cluster) -> None:
    def platforms() -> object:
        spec = json.loads(cluster.swarmpy("service", "inspect", "arm").stdout)[0]["Spec"]
        return spec["TaskTemplate"].get("Placement", {}).get("Platforms")

    arm = [{"Architecture": "arm64", "OS": "linux"}]
    template = {"ContainerSpec": {"Image": f"{WEB_2}@sha256:{'a' * 64}"}, "Placement": {"Platforms": arm}}
    Client(cluster.socket("m1", "SWARMPY_HOST")).call(
        "POST", "/services/create", {"Name": "arm", "TaskTemplate": template}
    )
    for cli in (cluster.swarmpy, cluster.docker):
        cli("service", "update", "-d", "--no-resolve-image", "--image", WEB_1, "arm")
        assert platforms() is None
        cluster.wait_running("arm", 1)
        cli("service", "rollback", "-d", "arm")
        assert platforms() == arm


@pytest.mark.full
def test_prune_during_restart_delay(cluster: Cluster) -> None:
    def states() -> list[str]:
        rows = cluster.swarmpy("service", "ps", "pruned", "--format", "{{.CurrentState}}").stdout.splitlines()
        return sorted(row.split()[0] for row in rows)

    cluster.swarmpy("network", "create", "-d", "overlay", "back")
    flags = ["--network", "back", "--constraint", "node.hostname==w1", "--mount", "dst=/data"]
    flags += ["--volume-affinity", "none"]  # or the task would wait for the pruned volume
    cluster.create("pruned", *flags, "--restart-delay", "10s", "--restart-max-attempts", "1")
    cluster.wait_running("pruned", 1)
    cluster.engine("kill", *cluster.container_ids("pruned", "w1"), node="w1")
    wait_until(lambda: "Ready" in states(), 30, "the replacement is prepared")
    cluster.engine("system", "prune", "--all", "--force", "--volumes", node="w1")
    wait_until(lambda: cluster.engine("ps", "-aq", node="w1").stdout, 30, "it is prepared again")
    cluster.engine("network", "prune", "--force", node="w1")
    cluster.wait_running("pruned", 1)
    assert states() == ["Failed", "Running"]


@pytest.mark.full
@pytest.mark.destructive
def test_clone_is_turned_away_and_joins_as_a_new_node(cluster: Cluster) -> None:
    """w2 becomes a copy of w1. When it joins again, its name is shared with its own old entry."""
    original, copy = cluster.lab.node("w1"), cluster.lab.node("w2")
    cluster.create("one", "--constraint", "node.hostname==w1")
    tasks = [task["ID"] for task in cluster.wait_running("one", 1)]
    containers, old_id = cluster.containers("one", "w1"), cluster.nodes()["w2"]["ID"]
    cluster.swarmpy("leave", node="w2")
    cluster.kill("w2", "daemon")
    source, target = (cluster.lab.node_dir(node) / "swarmpy" for node in (original, copy))
    shutil.copytree(source, target, dirs_exist_ok=True, ignore=shutil.ignore_patterns("*.sock"))
    labels = json.loads(cluster.engine("inspect", *containers, node="w1").stdout)[0]["Config"]["Labels"]
    cluster.engine(
        "run", "-d", *(f"--label={key}={value}" for key, value in labels.items()), WEB_1, node="w2"
    )
    cluster.start("w2", "daemon")

    wait_until(
        lambda: "is a copy" in cluster.swarmpy("info", node="w2", check=False).stdout, 30, "w2 is told"
    )
    wait_until(lambda: not cluster.container_ids("one", "w2"), 30, "the duplicate container stops")
    assert "To join as a new node" in cluster.swarmpy("doctor", node="w2", check=False).stdout
    for text in (cluster.swarmpy("node", "ls").stderr, cluster.swarmpy("explain", "w1").stdout):
        assert original.address in text
        assert copy.address in text

    cluster.swarmpy("leave", node="w2")
    token = cluster.swarmpy("join-token", "-q", "worker").stdout.strip()
    cluster.swarmpy("join", "--token", token, f"{cluster.lab.node('m1').address}:2377", node="w2")
    assert "copy" not in cluster.swarmpy("node", "ls").stderr
    assert cluster.containers("one", "w1") == containers
    assert [task["ID"] for task in cluster.tasks("one")] == tasks

    cluster.swarmpy("node", "update", "--label-add", "new=1", "w2")
    cluster.docker("node", "ps", "w2")
    live = json.loads(cluster.docker("node", "inspect", "w2").stdout)[0]
    assert (live["ID"] != old_id, live["Spec"]["Labels"]) == (True, {"new": "1"})
    cluster.docker("node", "rm", "w2")
    assert cluster.nodes()["w2"]["ID"] == live["ID"]
    assert old_id not in cluster.swarmpy("node", "ls", "-q").stdout
