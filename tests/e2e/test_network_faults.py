"""Network faults on a real cluster: concurrent creates, partitions, removal races and mass starts."""

import json
import os
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from swarmpy.adapters.overlay.naming import namespace_name
from swarmpy.lab import lab as labs
from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.e2e.traffic import http_get, wait_for_response

pytestmark = [pytest.mark.full, pytest.mark.lab, pytest.mark.timeout(420)]

PORT = 8090
CONTAINER_COUNT = int(os.environ.get("SWARMPY_TEST_CROWD", "100"))
"""Containers started at once. 200 take twice as long on a slow host."""


def doctor_is_healthy(cluster: Cluster) -> bool:
    done = cluster.swarmpy("net", "doctor", "--format", "json", check=False)
    return done.returncode == 0 and bool(json.loads(done.stdout)["healthy"])


def test_one_of_two_concurrent_creates_fails(cluster: Cluster) -> None:
    def create(node: str) -> tuple[int, str]:
        done = cluster.docker("network", "create", "-d", "overlay", "twice", node=node, check=False)
        return done.returncode, done.stderr

    with ThreadPoolExecutor() as pool:
        told = sorted(pool.map(create, cluster.managers))
    assert [code for code, _ in told] == [0, 1, 1]
    assert all("network with name twice already exists" in said for code, said in told if code)
    listed = cluster.docker("network", "ls", "--filter", "name=twice", "--format", "{{.Name}}").stdout.split()
    assert listed == ["twice"]
    cluster.docker("network", "rm", "twice")


@pytest.mark.destructive
def test_partitioned_node_is_bypassed_in_a_second_and_recovers(cluster: Cluster) -> None:
    cluster.docker("service", "create", "-d", "--name", "web", "-p", f"{PORT}:80", "--replicas", "5", WEB_1)
    cluster.wait_running("web", 5)
    target = f"{cluster.lab.node('w1').address}:{PORT}"
    wait_for_response(cluster, "c1", target)
    # The node is cut off from the cluster but not from the client, so it serves from its own tasks.
    labs.partition(cluster.lab, ["w2"], [*cluster.managers, "w1"], one_way=False)
    cut = time.monotonic()
    time_of_answer = wait_until(
        lambda: http_get(cluster, "c1", target, seconds=0.5), 20, "an answer though w2 is away"
    )
    missed = 0
    while time.monotonic() - cut < 60:
        missed += not http_get(cluster, "c1", target, seconds=2)
    print(f"first answer after {time_of_answer:.1f} s; {missed} requests without one in a minute")
    assert cluster.nodes()["w2"]["Status"] == "Down"
    running = [task["Node"] for task in cluster.wait_running("web", 5)]
    assert "w2" not in running
    labs.heal(cluster.lab)
    wait_until(lambda: cluster.nodes()["w2"]["Status"] == "Ready", 30, "w2 is back")
    wait_until(lambda: not cluster.container_ids("web", "w2"), 30, "w2 runs nothing that runs elsewhere")
    wait_until(lambda: doctor_is_healthy(cluster), 60, "the doctor finds nothing")
    assert http_get(cluster, "c1", f"{cluster.lab.node('w2').address}:{PORT}")
    assert missed == 0


def test_network_removed_during_task_start_leaves_nothing(cluster: Cluster) -> None:
    cluster.docker("network", "create", "-d", "overlay", "brief")
    key = cluster.docker("network", "inspect", "-f", "{{.Id}}", "brief").stdout.strip()
    cluster.docker(
        "service", "create", "-d", "--name", "web", "--network", "brief", "--replicas", "10", WEB_1
    )
    wait_until(lambda: cluster.tasks("web", state="Starting") or cluster.tasks("web"), 30, "a task starts")
    refused = cluster.docker("network", "rm", "brief", check=False)
    assert "is in use by service" in refused.stderr
    cluster.docker("service", "rm", "web")
    wait_until(
        lambda: cluster.docker("network", "rm", "brief", check=False).returncode == 0, 60, "it is removed"
    )

    def gone() -> bool:
        spaces = [cluster.exec_on(name, "ls", "/run/netns").stdout for name in nodes]
        known = [cluster.engine("network", "ls", "--format", "{{.Name}}", node=name).stdout for name in nodes]
        return not any(namespace_name(key) in space for space in spaces) and not any(
            "brief" in item for item in known
        )

    nodes = [*cluster.managers, *cluster.workers]
    wait_until(gone, 60, "nothing of it is on any node")


@pytest.mark.destructive
def test_deleted_namespace_is_recreated_and_containers_replaced(cluster: Cluster) -> None:
    cluster.docker("network", "create", "-d", "overlay", "torn")
    key = cluster.docker("network", "inspect", "-f", "{{.Id}}", "torn").stdout.strip()
    cluster.create("web", "--network", "torn", "--constraint", "node.hostname==w1")
    cluster.create("client", "--network", "torn", "--constraint", "node.hostname==w2")
    [before] = cluster.wait_running("web", 1)
    cluster.wait_running("client", 1)
    cluster.exec_on("w1", "ip", "netns", "delete", namespace_name(key))

    def reached() -> bool:
        [container] = cluster.containers("client", "w2")
        words = ["exec", container, "timeout", "3", "wget", "-qO-", "http://web/"]
        return "version=1" in cluster.engine(*words, node="w2", check=False).stdout

    wait_until(
        lambda: [task["ID"] for task in cluster.tasks("web")] not in ([], [before["ID"]]), 60, "another runs"
    )
    wait_until(reached, 30, "it is reached")
    cluster.swarmpy("service", "rm", "web", "client")
    wait_until(
        lambda: cluster.docker("network", "rm", "torn", check=False).returncode == 0, 60, "it is removed"
    )


@pytest.mark.timeout(120 + 8 * CONTAINER_COUNT)
@pytest.mark.destructive
def test_many_containers_start_at_once(cluster: Cluster) -> None:
    cluster.docker("network", "create", "-d", "overlay", "crowd")
    words = ["--network", "crowd", "--replicas", str(CONTAINER_COUNT), "-p", f"{PORT}:80"]
    started = time.monotonic()
    cluster.create("web", *words)
    cluster.wait_running("web", CONTAINER_COUNT, seconds=6 * CONTAINER_COUNT)
    print(f"{CONTAINER_COUNT} tasks run on an overlay and the mesh after {time.monotonic() - started:.1f} s")
    addresses = Counter(
        address for network in ("crowd", "ingress") for address in _addresses(cluster, network)
    )
    assert len(addresses) == 2 * CONTAINER_COUNT, "each has its own address in each of its networks"
    assert set(addresses.values()) == {1}
    for name in (*cluster.managers, *cluster.workers):
        assert wait_for_response(cluster, "c1", f"{cluster.lab.node(name).address}:{PORT}")
    wait_until(lambda: doctor_is_healthy(cluster), 60, "the doctor finds nothing")
    cluster.swarmpy("service", "rm", "web")
    wait_until(
        lambda: cluster.docker("network", "rm", "crowd", check=False).returncode == 0, 120, "it is removed"
    )


def _addresses(cluster: Cluster, network: str) -> list[str]:
    """Return the addresses of the service's tasks, as reported by each node."""
    found: list[str] = []
    for name in (*cluster.managers, *cluster.workers):
        [shown] = json.loads(cluster.docker("network", "inspect", network, node=name).stdout)
        found += [
            item["IPv4Address"] for item in shown["Containers"].values() if item["Name"].startswith("web.")
        ]
    return found
