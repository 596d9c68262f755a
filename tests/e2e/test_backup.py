"""Disaster recovery: all managers are destroyed, and the cluster serves again from a backup."""

import re
import stat
from pathlib import Path

import pytest

from swarmpy.lab.layout import CLIENT
from tests.e2e.cluster import Cluster, wait_until
from tests.e2e.traffic import wait_for_response

pytestmark = [pytest.mark.lab, pytest.mark.timeout(280)]


@pytest.fixture
def key(tmp_path: Path) -> tuple[str, str]:
    """The flag that supplies the passphrase."""
    (tmp_path / "key").write_text("correct horse battery\n")
    return "--passphrase-file", str(tmp_path / "key")


def test_backup_from_a_follower_is_verified_on_a_worker(
    cluster: Cluster, tmp_path: Path, key: tuple[str, str]
) -> None:
    file = tmp_path / "cluster.backup"
    follower = next(name for name in cluster.managers if name != cluster.leader())
    cluster.create("fresh", "--replicas", "0")
    cluster.swarmpy("backup", *key, str(file), node=follower)
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    listed = cluster.swarmpy("restore", "--dry-run", *key, str(file), node="w1").stdout
    assert "Managers:  m1, m2, m3\nWorkers:   w1, w2\nServices:  fresh\n" in listed
    refused = cluster.swarmpy("restore", *key, str(file), node="w1", check=False)
    assert "already part of a swarm" in refused.stderr
    reconnected = cluster.swarmpy("node", "reconnect", cluster.lab.node(follower).address, node="w1")
    assert "This node is connected" in reconnected.stdout


@pytest.mark.full
@pytest.mark.destructive
def test_cluster_serves_again_after_all_managers_are_destroyed(
    cluster: Cluster, tmp_path: Path, key: tuple[str, str]
) -> None:
    file, address = tmp_path / "cluster.backup", lambda name: cluster.lab.node(name).address
    cluster.swarmpy("swarm", "update", "--dispatcher-heartbeat", "30s")
    cluster.swarmpy("snapshot", "configure", "--repo=built-in")  # another case may have turned them off
    cluster.swarmpy("leave", node="w2")  # it plays the new machine
    cluster.swarmpy("node", "rm", "--force", "w2")
    cluster.swarmpy("init", node="w2")
    refused = cluster.swarmpy("node", "reconnect", address("w2"), node="w1", check=False)
    assert "belongs to another cluster, or it was restored from a backup older than" in refused.stderr
    cluster.swarmpy("leave", "--force", node="w2")
    cluster.swarmpy("node", "demote", "m3")  # the second worker
    wait_until(lambda: cluster.nodes()["m3"]["ManagerStatus"] == "", 30, "m3 is a worker")
    (tmp_path / "secret").write_text("hunter2")
    cluster.swarmpy("secret", "create", "token", str(tmp_path / "secret"))
    cluster.swarmpy("network", "create", "-d", "overlay", "back")
    flags = ["--network", "back", "--secret", "token", "-p", "8080:80", "--replicas", "2"]
    cluster.create("web", *flags, "--constraint", "node.hostname!=m1", "--constraint", "node.hostname!=m2")
    cluster.wait_running("web", 2, seconds=60)
    before = {name: cluster.containers("web", name) for name in ("m3", "w1")}
    assert all(before.values())
    token = cluster.swarmpy("join-token", "-q", "worker").stdout.strip()
    cluster.swarmpy("backup", *key, str(file))

    refused = cluster.swarmpy("restore", *key, str(file), node="w2", check=False)
    assert "is still running" in refused.stderr
    for lost in ("m1", "m2"):
        cluster.exec_on(lost, "rm", "-r", "/var/lib/swarmpy/raft", "/var/lib/swarmpy/node.json")
        cluster.kill(lost, "node")
    (tmp_path / "wrong").write_text("wrong horse battery")
    refused = cluster.swarmpy("restore", key[0], str(tmp_path / "wrong"), str(file), node="w2", check=False)
    assert "wrong passphrase" in refused.stderr
    assert cluster.exec_on("w2", "ls", "/var/lib/swarmpy").stdout == ""

    printed = cluster.swarmpy("restore", *key, str(file), node="w2").stdout
    resume, reconnect, remove = map(str.split, re.findall(r"^    swarmpy (.*)$", printed, re.MULTILINE))
    assert resume == ["snapshot", "configure", "--resume"]
    assert reconnect == ["node", "reconnect", f"{address('w2')}:2377"]
    assert cluster.nodes("w2")["w1"]["Status"] == "Unknown"
    for name in before:
        cluster.swarmpy(*reconnect, node=name)
    cluster.swarmpy(*remove, node="w2")
    for name in ("w1", "w2"):  # the new address and the restored state are on disk
        cluster.kill(name, "daemon")
        cluster.start(name, "daemon")

    def ready() -> set[str]:
        listed = cluster.swarmpy(
            "node", "ls", "--format", "{{.Hostname}} {{.Status}}", node="w2", check=False
        )
        return set(re.findall(r"(\w+) Ready", listed.stdout))

    wait_until(lambda: ready() == {"m3", "w1", "w2"}, 60, "all nodes are ready")
    assert "version=1" in wait_for_response(cluster, CLIENT, f"{address('w2')}:8080")

    cluster.start("m1", "node")  # with nothing left of its membership
    refused = cluster.swarmpy("join", "--token", token, reconnect[-1], node="m1", check=False)
    assert "this token is not current" in refused.stderr
    token = cluster.swarmpy("join-token", "-q", "worker", node="w2").stdout.strip()
    cluster.swarmpy("join", "--token", token, reconnect[-1], node="m1")
    cluster.swarmpy("service", "scale", "-d", "web=3", node="w2")
    cluster.wait_running("web", 3, via="w2", seconds=60)
    (added,) = cluster.container_ids("web", "w2")
    assert cluster.engine("exec", added, "cat", "/run/secrets/token", node="w2").stdout == "hunter2"
    fetch = ["exec", added, "timeout", "5", "wget", "-q", "-O", "-", "web"]
    survivor = f"host={next(iter(before['w1']))[:12]}"
    wait_until(
        lambda: survivor in cluster.engine(*fetch, node="w2", check=False).stdout,
        30,
        "the new task reaches an old one over the overlay",
    )
    assert "version=1" in wait_for_response(cluster, CLIENT, f"{address('m1')}:8080")
    assert {name: cluster.containers("web", name) for name in before} == before
