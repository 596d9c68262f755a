"""Conflicts with what the hosts use, on a real cluster."""

import json

import pytest

from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.e2e.host_programs import sshd

pytestmark = [pytest.mark.lab, pytest.mark.timeout(180)]


def findings(cluster: Cluster, kind: str) -> str:
    result = json.loads(cluster.swarmpy("net", "doctor", "--format", "json", check=False).stdout)
    print(result["findings"])
    return "\n".join(item["what"] for item in result["findings"] if item["kind"] == kind)


def create(cluster: Cluster, name: str, *args: str) -> str:
    """Create a service with Docker's CLI, which is refused no port, and return the warnings."""
    return cluster.docker("service", "create", "-d", "--name", name, *args, WEB_1).stderr


@pytest.mark.full
def test_host_port_and_missing_address_are_reported(cluster: Cluster) -> None:
    captured = "port 2222/tcp of service early is also used by program sshd on node w1"
    missing = "published on nosuch0, but no node has an interface of that name"
    flags = ("-d", "--name=early", "--replicas=0", "-p", "2222:80", "-p", "nosuch0:2224:80")
    assert missing in cluster.swarmpy("service", "create", *flags, WEB_1).stderr  # Docker's CLI takes no name
    with sshd(cluster, "w1", "2222", "2223", "30000"):
        problems = findings(cluster, "problem")
        assert captured in problems
        assert missing in problems
        wait_until(lambda: captured in cluster.swarmpy("explain", "early").stdout, 40, "explain names sshd")
        assert missing in cluster.swarmpy("explain", "early").stdout
        warnings = create(cluster, "late", "--replicas=0", "-p", "2223:80", "-p", "81")
        assert "port 2223/tcp of service late is also used by program sshd on node w1" in warnings
        [service] = json.loads(cluster.swarmpy("service", "inspect", "late").stdout)
        assert [port["PublishedPort"] for port in service["Endpoint"]["Ports"]] == [2223, 30001]
    # Other tests expect the first dynamic port to be 30000.
    wait_until(lambda: captured not in cluster.swarmpy("explain", "early").stdout, 60, "sshd is forgotten")


@pytest.mark.full
def test_standalone_containers_conflict_but_tasks_do_not(cluster: Cluster) -> None:
    cluster.engine("run", "-d", "--name", "legacy", "-p", "2230:80", WEB_1, node="w2")
    try:
        create(
            cluster, "direct", "--constraint=node.hostname==w2", "-p", "mode=host,published=2231,target=80"
        )
        create(cluster, "hostnet", "--constraint=node.hostname==w2", "--network=host")
        create(cluster, "mesh", "--replicas=0", "-p", "2230:80", "-p", "80:80")
        cluster.wait_running("direct", 1)
        cluster.wait_running("hostnet", 1)
        [conflict] = [line for line in findings(cluster, "problem").splitlines() if "also used" in line]
        assert "port 2230/tcp of service mesh is also used by container legacy on node w2" in conflict
    finally:
        cluster.engine("rm", "-f", "legacy", node="w2")


@pytest.mark.full
def test_subnets_avoid_host_routes(cluster: Cluster) -> None:
    cluster.swarmpy("network", "create", "-d", "overlay", "--subnet", "10.0.15.0/24", "before")
    cluster.exec_on("w2", "ip", "route", "add", "10.0.0.0/20", "dev", "lo")
    try:
        route = "overlaps the route to 10.0.0.0/20 (lo) on node w2"
        assert f"network before {route}" in findings(cluster, "note")
        create(cluster, "user", "--replicas=0", "--network=before")
        wait_until(lambda: route in cluster.swarmpy("explain", "user").stdout, 40, "the route is reported")
        chosen = cluster.swarmpy("network", "create", "-d", "overlay", "--subnet", "10.0.9.0/24", "chosen")
        assert route in chosen.stderr
        cluster.swarmpy("network", "create", "-d", "overlay", "automatic")
        [network] = json.loads(cluster.swarmpy("network", "inspect", "automatic").stdout)
        assert network["IPAM"]["Config"][0]["Subnet"] == "10.0.16.0/24"
    finally:
        cluster.exec_on("w2", "ip", "route", "del", "10.0.0.0/20", "dev", "lo")
    assert route not in findings(cluster, "note")
    wait_until(lambda: route not in cluster.swarmpy("explain", "user").stdout, 60, "the route is forgotten")
