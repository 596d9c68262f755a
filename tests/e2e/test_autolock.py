"""Autolock in a real cluster, with swarmpy's CLI and Docker's."""

import json
from pathlib import Path

import pytest

from swarmpy.client.api import Client
from swarmpy.lab import nodes
from swarmpy.pki.tokens import make_unlock_key
from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.e2e.unlock_keys import printed_key

pytestmark = [pytest.mark.lab, pytest.mark.timeout(280)]


def key_file(cluster: Cluster, node: str) -> str:
    return cluster.exec_on(node, "cat", "/var/lib/swarmpy/pki/seal.json").stdout


def wait_applied(cluster: Cluster, node: str, *, autolock: bool, replacing: str = "") -> None:
    def is_applied() -> bool:
        text = key_file(cluster, node)
        stored = json.loads(text)
        return text != replacing and (stored["autolock"], len(stored["keys"])) == (autolock, 1)

    wait_until(is_applied, 45, f"{node} has applied autolock={autolock}")


def restart(cluster: Cluster, node: str) -> str:
    """Restart a daemon, and return the state in which it comes up."""
    cluster.kill(node, "daemon")
    cluster.start(node, "daemon")
    client = Client(cluster.socket(node, "SWARMPY_HOST"))
    wait_until(
        lambda: client.get("/info")["Swarm"]["LocalNodeState"] != "inactive", 30, f"{node} has started"
    )
    return str(client.get("/info")["Swarm"]["LocalNodeState"])


@pytest.mark.full
def test_enable_rotate_and_disable(cluster: Cluster) -> None:
    assert "autolock is off" in cluster.swarmpy("swarm", "unlock-key", check=False).stderr
    first = printed_key(cluster.swarmpy("swarm", "update", "--autolock=true").stdout)
    assert "kek" not in json.loads(key_file(cluster, "m1"))
    assert cluster.docker("swarm", "unlock-key", "-q", node="m2").stdout.strip() == first
    second = printed_key(cluster.docker("swarm", "unlock-key", "--rotate", node="m2").stdout)
    assert first != second == cluster.swarmpy("swarm", "unlock-key", "-q").stdout.strip()
    assert "not locked" in cluster.swarmpy("swarm", "unlock", stdin=second, check=False).stderr
    cluster.docker("swarm", "update", "--autolock=false")
    for node in cluster.managers:
        wait_applied(cluster, node, autolock=False)


@pytest.mark.full
@pytest.mark.destructive
def test_locked_manager_keeps_its_containers_until_it_is_unlocked(cluster: Cluster) -> None:
    cluster.swarmpy("swarm", "update", "--dispatcher-heartbeat", "10m")
    cluster.swarmpy("network", "create", "-d", "overlay", "back")
    cluster.create("web", "--network", "back", "--constraint", "node.hostname==m3")
    cluster.wait_running("web", 1)
    first = printed_key(cluster.docker("swarm", "update", "--autolock").stdout)
    wait_applied(cluster, "m3", autolock=True)
    running, stored = cluster.containers("web", "m3"), key_file(cluster, "m3")

    assert restart(cluster, "m3") == "locked"
    for run in (cluster.swarmpy, cluster.docker):
        for command in (("service", "ls"), ("swarm", "init"), ("swarm", "init", "--force-new-cluster")):
            assert "swarm unlock" in run(*command, node="m3", check=False).stderr
        assert "--force" in run("swarm", "leave", node="m3", check=False).stderr
        for key, error in (("nonsense", "invalid key string"), (make_unlock_key(), "invalid key provided")):
            assert error in run("swarm", "unlock", node="m3", stdin=key + "\n", check=False).stderr
        assert "Swarm: locked" in run("info", node="m3").stdout
    for check in ("info", "doctor"):
        assert "swarmpy swarm unlock" in cluster.swarmpy(check, node="m3", check=False).stdout
    assert key_file(cluster, "m3") == stored
    cluster.engine("exec", *running, "timeout", "10", "wget", "-qO-", "http://web/", node="m3")
    network = cluster.engine("network", "ls", "-q", "--filter", "name=back", node="m3").stdout.strip()
    refused = cluster.engine("run", "-d", "--network", network, WEB_1, node="m3", check=False)
    assert "is locked" in refused.stderr

    second = cluster.swarmpy("swarm", "unlock-key", "--rotate", "-q").stdout.strip()
    cluster.docker("swarm", "unlock", node="m3", stdin=first + "\n")
    wait_applied(cluster, "m3", autolock=True, replacing=stored)
    cluster.swarmpy("swarm", "ca", "--rotate", "--quiet", seconds=90)
    assert restart(cluster, "m3") == "locked"
    cluster.swarmpy("swarm", "unlock", node="m3", stdin=second)
    cluster.wait_running("web", 1, via="m3")
    assert cluster.containers("web", "m3") == running

    client = Client(cluster.socket("m1", "SWARMPY_HOST"))
    visible = json.dumps([client.get(path) for path in ("/swarm", "/info", "/swarmpy/v1/summary")])
    visible += cluster.docker("events", "--since", "10m", "--until", "0s").stdout
    for node in cluster.lab.members:
        visible += nodes.log_path(cluster.lab, node, "daemon").read_text(errors="replace")
    assert "manager unlocked" in visible
    assert "SWMKEY" not in visible

    assert restart(cluster, "m3") == "locked"
    cluster.swarmpy("leave", "--force", node="m3", seconds=90)
    assert cluster.containers("web", "m3") == {}


@pytest.mark.full
@pytest.mark.destructive
def test_restore_prints_the_key_of_a_cluster_created_with_autolock(cluster: Cluster, tmp_path: Path) -> None:
    address = ("--advertise-addr", cluster.lab.node("w1").address)
    backup = ("--passphrase-file", "-", str(tmp_path / "backup"))
    cluster.swarmpy("leave", node="w1")
    key = printed_key(cluster.swarmpy("init", "--autolock", *address, node="w1").stdout)
    cluster.swarmpy("backup", *backup, node="w1", stdin="a long passphrase")
    assert restart(cluster, "w1") == "locked"
    cluster.docker("swarm", "leave", "--force", node="w1")

    restored = cluster.swarmpy("restore", *address, *backup, node="w1", stdin="a long passphrase")
    assert printed_key(restored.stdout) == key
    assert restart(cluster, "w1") == "locked"
    cluster.swarmpy("swarm", "unlock", node="w1", stdin=key)
    assert "Autolock Managers: true" in cluster.swarmpy("info", node="w1").stdout
