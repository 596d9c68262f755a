"""Root CA rotation in a real cluster: under load, with an offline node, and with Docker's CLI."""

import json
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from swarmpy.client.api import Client
from swarmpy.lab import nodes
from tests.e2e.cluster import Cluster, wait_until
from tests.e2e.traffic import traffic, wait_for_response
from tests.pki.roots import make_root, rsa_key

pytestmark = [pytest.mark.lab, pytest.mark.timeout(280)]


def get(cluster: Cluster, path: str, node: str = "m1") -> Any:
    return Client(cluster.socket(node, "SWARMPY_HOST")).get(path)


def containers(cluster: Cluster) -> dict[str, dict[str, str]]:
    return {node: cluster.containers("web", node) for node in (*cluster.managers, *cluster.workers)}


@contextmanager
def api_load(cluster: Cluster) -> Iterator[None]:
    """Write, read and fetch logs through every manager during the block. Any failure fails the test."""
    stop = threading.Event()

    def work(node: str) -> int:
        client, rounds = Client(cluster.socket(node, "SWARMPY_HOST")), 0
        while not stop.wait(0.1):
            created = client.call("POST", "/configs/create", {"Name": f"load-{node}", "Data": "eA=="})
            assert client.get(f"/configs/{created['ID']}")["Spec"]["Name"] == f"load-{node}"
            client.call("DELETE", f"/configs/{created['ID']}")
            if node == "m3":
                logs = cluster.docker("service", "logs", "--tail", "1", "web", node=node)
                assert "incomplete" not in logs.stdout + logs.stderr
            rounds += 1
        return rounds

    # The first config is recorded in the cluster object, which would put a rotation's update out of sequence.
    cluster.swarmpy("config", "create", "first", __file__)
    cluster.swarmpy("config", "rm", "first")
    with ThreadPoolExecutor() as pool:
        workers = [pool.submit(work, node) for node in cluster.managers]
        try:
            yield
        finally:
            stop.set()
        assert all(worker.result() for worker in workers)


@pytest.mark.usefixtures("patience_with_nodes")
@pytest.mark.full
def test_rotation_fails_no_request_and_restarts_nothing(cluster: Cluster) -> None:
    cluster.create("web", "--mode", "global", "-p", "8080:80")
    cluster.wait_running("web", 5)
    targets = [f"{cluster.lab.node(node).address}:8080" for node in ("m1", "w1")]
    for target in targets:
        wait_for_response(cluster, "c1", target)
    before, running = get(cluster, "/swarm"), containers(cluster)
    assert cluster.swarmpy("swarm", "ca").stdout == before["TLSInfo"]["TrustRoot"]

    with traffic(cluster, *targets, rate=20) as load, api_load(cluster):
        result = cluster.docker("swarm", "ca", "--rotate", node="m2", seconds=90)

    load.assert_no_failures(min_requests=10)
    after = get(cluster, "/swarm")
    assert not after["RootRotationInProgress"]
    assert after["TLSInfo"]["TrustRoot"] != before["TLSInfo"]["TrustRoot"]
    assert "rotated TLS certificates" in result.stdout
    assert result.stdout.endswith(after["TLSInfo"]["TrustRoot"])
    assert not set(after["JoinTokens"].values()) & set(before["JoinTokens"].values())
    assert containers(cluster) == running
    assert "down" not in {node["Status"]["State"] for node in get(cluster, "/nodes")}


@pytest.mark.full
@pytest.mark.destructive
@pytest.mark.usefixtures("patience_with_nodes")
def test_rotation_to_a_supplied_root_waits_for_an_offline_node(cluster: Cluster, tmp_path: Path) -> None:
    cluster.create("web", "--replicas", "2", "--constraint", "node.role==manager", "-p", "8080:80")
    cluster.wait_running("web", 2)
    target = f"{cluster.lab.node('m1').address}:8080"
    wait_for_response(cluster, "c1", target)
    cert, key = make_root(rsa_key())
    (tmp_path / "ca.pem").write_bytes(cert)
    (tmp_path / "ca.key").write_bytes(key)
    files = ("--ca-cert", str(tmp_path / "ca.pem"), "--ca-key", str(tmp_path / "ca.key"))
    old_token, offline = get(cluster, "/swarm")["JoinTokens"]["Worker"], cluster.nodes()["w2"]["ID"]
    running, manager = containers(cluster), f"{cluster.lab.node('m1').address}:2377"
    cluster.kill("w2", "daemon")

    with traffic(cluster, target, rate=20) as load, api_load(cluster), ThreadPoolExecutor() as pool:
        command = ("swarm", "ca", "--rotate", "--cert-expiry", "48h", *files)
        rotating = pool.submit(cluster.swarmpy, *command, seconds=150)
        wait_until(
            lambda: rotating.done() or ": 4/5" in cluster.swarmpy("swarm", "ca").stderr,
            60,
            "only w2 is waited for",
        )
        assert not rotating.done(), rotating.result()
        assert (
            f"start it, or remove it with 'swarmpy node rm {offline}'"
            in cluster.swarmpy("swarm", "ca").stderr
        )
        cluster.swarmpy("leave", node="w1")
        cluster.swarmpy("join", "--token", old_token, manager, node="w1")
        cluster.start("w2", "daemon")
        result = rotating.result()

    print(result.stdout, result.stderr)
    load.assert_no_failures(min_requests=40)
    assert "4/5, waiting for w2" in result.stdout
    assert result.stdout.endswith(cert.decode())
    assert containers(cluster) == running
    swarm = get(cluster, "/swarm")
    assert swarm["Spec"]["CAConfig"]["NodeCertExpiry"] == 48 * 3600 * 10**9
    secret = key.decode().splitlines()[1]
    assert secret not in json.dumps([swarm, get(cluster, "/info"), get(cluster, "/nodes")])
    for node in cluster.lab.members:
        assert secret not in nodes.log_path(cluster.lab, node, "daemon").read_text(errors="replace")

    cluster.swarmpy("leave", node="w1")
    refused = cluster.swarmpy("join", "--token", old_token, manager, node="w1", check=False)
    assert "changes when the CA is rotated" in refused.stderr
    cluster.swarmpy("join", "--token", swarm["JoinTokens"]["Worker"], manager, node="w1")
    assert cluster.swarmpy("swarm", "ca", "--rotate", "--quiet", seconds=90).stdout == ""
    assert get(cluster, "/swarm")["TLSInfo"]["TrustRoot"] != cert.decode()
    wait_until(lambda: get(cluster, f"/nodes/{offline}")["Status"]["State"] == "ready", 30, "w2 is ready")
