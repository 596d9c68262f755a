"""`net doctor` on a real cluster: healthy state, automatic repairs, and problems that need an operator."""

import json
import re
import time
from typing import Any

import pytest

from swarmpy.adapters.overlay.naming import namespace_name
from swarmpy.client.api import Client
from tests.e2e.cluster import Cluster, wait_until

pytestmark = [pytest.mark.lab, pytest.mark.timeout(180)]

NETWORK = "ward"


@pytest.fixture
def began() -> float:
    return time.monotonic()


@pytest.fixture
def ward(cluster: Cluster) -> Cluster:
    """A cluster with one task of a service on every node, with its own network and a published port."""
    cluster.docker("network", "create", "-d", "overlay", NETWORK)
    words = ["--mode", "global", "--network", NETWORK, "-p", "18081:80"]
    cluster.docker("service", "create", "-d", "-q", "--name", "patients", *words, "registry:5000/web:1")
    cluster.wait_running("patients", 5)
    wait_healthy(cluster)
    return cluster


def task_on(cluster: Cluster, node: str) -> str | None:
    """Return the ID of the task reported as running on the node."""
    return next((task["ID"] for task in cluster.tasks("patients") if task["Node"] == node), None)


def inside(cluster: Cluster, node: str, *command: str) -> str:
    """Run a command inside a node."""
    return cluster.swarmpy("lab", "exec", "--name", cluster.lab.name, node, "--", *command).stdout


def run_doctor(cluster: Cluster, *words: str) -> dict[str, Any]:
    """Return the doctor's result, checking that the exit code matches it."""
    done = cluster.swarmpy("net", "doctor", *words, "--format", "json", check=False)
    found: dict[str, Any] = json.loads(done.stdout)
    assert done.returncode == (0 if found["healthy"] else 1), done.stderr
    return found


def wait_healthy(cluster: Cluster, seconds: float = 30) -> dict[str, Any]:
    """Return the doctor's result once there are no problems and every path was probed."""
    last: dict[str, Any] = {}

    def well() -> bool:
        last.update(run_doctor(cluster))
        return all(item["kind"] == "mended" for item in last["findings"])

    try:
        wait_until(well, seconds, "the doctor finds nothing")
    except AssertionError as error:
        raise AssertionError(f"{error}: {json.dumps(last['findings'], indent=1)}") from None
    return last


def repair_age(finding: str) -> int:
    """Return how many seconds ago the reported repair was made."""
    age = re.search(r"(\d+) s ago", finding)
    assert age, finding
    return int(age[1])


def test_healthy_cluster_has_no_findings_and_nodes_are_in_sync(began: float, ward: Cluster) -> None:
    found = run_doctor(ward, NETWORK)
    assert [item["name"] for item in found["networks"]] == [NETWORK]
    assert len(found["reported"]) == 5
    # The Engine rewrites the FORWARD chain when it creates a bridge. If an earlier case set up the mesh at
    # that moment, its rules may have landed ahead of DOCKER-USER, and moving them counts as a repair.
    for what in (item["what"] for item in run_doctor(ward)["findings"] if "routing mesh" in item["what"]):
        assert repair_age(what) > time.monotonic() - began, what
    assert found["tried"] == 5 * 4 * 2  # every ordered pair of nodes, on the underlay and the overlay
    assert "No problems found." in ward.swarmpy("net", "doctor", NETWORK).stdout
    # The API includes each node's sync status, which the docker CLI must tolerate.
    shown = json.loads(ward.docker("network", "inspect", "-v", NETWORK).stdout)[0]
    assert sorted(shown["Services"]) == ["patients"]
    raw = Client(ward.socket("m2", "SWARMPY_HOST")).get(f"/networks/{NETWORK}", verbose="1")
    assert {(item["Name"], item["Current"]) for item in raw["Nodes"]} == {
        (name, True) for name in (*ward.managers, *ward.workers)
    }


@pytest.mark.destructive
@pytest.mark.full
def test_flushed_rules_are_repaired_and_reported(ward: Cluster) -> None:
    """The exception is the Engine's rules, which only the Engine can recreate."""
    key = ward.docker("network", "inspect", "-f", "{{.Id}}", NETWORK).stdout.strip()
    space = f"/run/netns/{namespace_name(key)}"
    entry = inside(
        ward, "w1", "sh", "-c", f"nsenter --net={space} bridge fdb show dev vx0 | grep -m1 dst"
    ).split()
    flushed = time.monotonic()
    inside(ward, "w1", "nsenter", f"--net={space}", "bridge", "fdb", "del", entry[0], "dev", "vx0")
    inside(ward, "w1", "nft", "flush", "ruleset")

    def only_engines_rules_are_gone() -> bool:
        left = [
            (item["node"], item["what"]) for item in run_doctor(ward)["findings"] if item["kind"] == "problem"
        ]
        return (
            len(left) == 1 and left[0][0] == "w1" and "the Engine's firewall rules are missing" in left[0][1]
        )

    wait_until(only_engines_rules_are_gone, 30, "everything else is repaired")
    ward.kill("w1", "engine")
    ward.start("w1", "engine")
    found = wait_healthy(ward)
    since = time.monotonic() - flushed

    def repaired(network: str) -> str:
        """Return the repairs since the flush. Those from other tests are reported for ten minutes too."""
        notes = [
            item["what"] for item in found["findings"] if (item["node"], item["network"]) == ("w1", network)
        ]
        return "\n".join(note for note in notes if repair_age(note) <= round(since))

    assert "forwarding entries were missing or wrong" in repaired(NETWORK), found
    assert "the routing mesh was modified externally" in repaired(""), found
    entries = inside(ward, "w1", "nsenter", f"--net={space}", "bridge", "fdb", "show", "dev", "vx0")
    assert f"{entry[0]} dst" in entries


@pytest.mark.destructive
@pytest.mark.full
def test_killed_host_is_detected_by_peers_and_doctor(ward: Cluster) -> None:
    dead = task_on(ward, "w2")

    def missed() -> bool:
        done = ward.swarmpy("net", "doctor", NETWORK, "--format", "json", check=False)
        problems = [item["what"] for item in json.loads(done.stdout)["findings"] if item["node"] == "m1"]
        return any("w2 is unreachable" in problem for problem in problems)

    # Lost peers are not reported once the node is down. The host is restarted at the end of the block.
    with ward.long_heartbeat_period():
        ward.kill("w2", "node")
        killed = time.monotonic()
        wait_until(missed, 30, "m1 reports w2 as unreachable")
        print(f"m1 reported w2 as unreachable {time.monotonic() - killed:.1f} s after the kill")
        found = run_doctor(ward)
        assert [item["name"] for item in found["silent"]] == ["w2"]
        assert any(item["node"] == "w2" and "did not respond" in item["what"] for item in found["findings"])
    # If the host returns before it is marked down, its dead task counts as running until it reports.
    wait_until(lambda: task_on(ward, "w2") not in (None, dead), 45, "another task runs on w2")
    wait_healthy(ward)


@pytest.mark.full
def test_node_without_serving_task_is_reported_as_unprobed(ward: Cluster) -> None:
    ward.docker("network", "create", "-d", "overlay", "waiting")
    words = ["--mode", "global", "--constraint", "node.role==worker", "--restart-delay", "1h"]
    ward.create("sleepers", "--network", "waiting", *words)
    try:
        ward.wait_running("sleepers", 2)
        ward.engine("kill", *ward.container_ids("sleepers", "w2"), node="w2")
        ward.wait_running("sleepers", 1)

        def told() -> bool:
            said = ward.swarmpy("net", "doctor", "waiting", check=False).stdout
            return (
                "NOTE w2 (waiting): overlay paths to and from this node" in said and "see the notes" in said
            )

        wait_until(told, 30, "w2 is reported as not probed")
    finally:
        ward.swarmpy("service", "rm", "sleepers")
        ward.remove_network("waiting")
    wait_healthy(ward)
