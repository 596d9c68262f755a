"""Recovery from killed containers, daemons, Engines and machines.

Times are printed (pytest -s), not asserted: the simulator bounds them in virtual time, and `python -m tests.faults`
measures them on a real cluster.
"""

import signal
import time

import pytest

from swarmpy.lab import nodes
from tests.e2e.cluster import Cluster, wait_until

pytestmark = [pytest.mark.lab, pytest.mark.timeout(180)]


def test_killed_container_is_replaced(cluster: Cluster) -> None:
    cluster.create("phoenix")
    [task] = cluster.wait_running("phoenix", 1)
    [container] = cluster.containers("phoenix", task["Node"])
    cluster.engine("kill", container, node=task["Node"])

    def replaced() -> bool:
        running = cluster.tasks("phoenix")
        return len(running) == 1 and running[0]["ID"] != task["ID"]

    took = wait_until(replaced, 30, "another task runs")
    print(f"killed container replaced after {took:.1f} s (restart delay 1 s)")
    words = ["--filter", "desired-state=shutdown", "--format", "{{.CurrentState}} {{.Error}}", "--no-trunc"]
    assert "Failed" in cluster.swarmpy("service", "ps", "phoenix", *words).stdout


@pytest.mark.destructive
def test_writes_continue_after_leader_is_killed(cluster: Cluster) -> None:
    leader = cluster.leader()
    other = next(name for name in cluster.managers if name != leader)
    cluster.kill(leader, "daemon")
    started = time.monotonic()

    def written() -> bool:
        words = ["service", "create", "-d", "--name", "after", "registry:5000/web:1"]
        return cluster.swarmpy(*words, node=other, check=False).returncode == 0

    wait_until(written, 30, "a write succeeds")
    took = time.monotonic() - started
    print(f"first write {took:.2f} s after the leader was killed")
    assert cluster.leader(other) != leader
    cluster.wait_running("after", 1, via=other)
    cluster.start(leader, "daemon")
    wait_until(lambda: cluster.nodes(other)[leader]["ManagerStatus"] == "Reachable", 30, f"{leader} is back")


@pytest.mark.parametrize("node", ["m2", "w1"])
@pytest.mark.full
@pytest.mark.destructive
def test_daemon_restart_keeps_containers(cluster: Cluster, node: str) -> None:
    cluster.create("steady", "--replicas", "2", "--constraint", f"node.hostname=={node}")
    cluster.wait_running("steady", 2)
    before = cluster.containers("steady", node)
    cluster.kill(node, "daemon")
    cluster.start(node, "daemon")
    wait_until(lambda: cluster.nodes()[node]["Status"] == "Ready", 30, f"{node} is Ready")
    # A change applied by the new daemon proves that it has adopted its tasks.
    cluster.swarmpy("service", "scale", "-d", "steady=3")
    cluster.wait_running("steady", 3)
    after = cluster.containers("steady", node)
    assert len(before) == 2
    assert before.items() <= after.items()


@pytest.mark.destructive
@pytest.mark.full
def test_graceful_daemon_stop_gets_grace_period(cluster: Cluster) -> None:
    """It is longer than for a crash. tests/sim/scenarios/test_membership.py checks the full length."""
    cluster.create("steady", "--replicas", "5")
    spread = {task["Node"] for task in cluster.wait_running("steady", 5)}
    before = cluster.containers("steady", "w1")
    node = cluster.lab.node("w1")
    nodes.signal_program(cluster.lab, node, "daemon", signal.SIGTERM)
    wait_until(lambda: nodes.find_program(cluster.lab, node, "daemon") is None, 20, "the daemon has ended")
    gone = time.monotonic()
    wait_until(lambda: cluster.nodes()["w1"]["Status"] != "Ready", 10, "w1 is missed")
    while time.monotonic() < gone + 14:
        assert cluster.nodes()["w1"]["Status"] != "Down"
        assert len(cluster.tasks("steady")) == 5
    cluster.start("w1", "daemon")
    wait_until(lambda: cluster.nodes()["w1"]["Status"] == "Ready", 30, "w1 is Ready")
    assert {task["Node"] for task in cluster.wait_running("steady", 5)} == spread
    assert len(before) == 1
    assert cluster.containers("steady", "w1") == before


@pytest.mark.destructive
@pytest.mark.full
def test_killed_engine_keeps_containers(cluster: Cluster) -> None:
    cluster.create("outlive", "--constraint", "node.hostname==w1")
    cluster.wait_running("outlive", 1)
    before = cluster.containers("outlive", "w1")
    cluster.kill("w1", "engine")
    cluster.start("w1", "engine")
    wait_until(lambda: cluster.nodes()["w1"]["Status"] == "Ready", 30, "w1 is Ready")
    cluster.swarmpy("service", "scale", "-d", "outlive=2")
    cluster.wait_running("outlive", 2)
    assert len(before) == 1
    assert before.items() <= cluster.containers("outlive", "w1").items()


@pytest.mark.destructive
def test_dead_worker_is_rescheduled_and_can_return(cluster: Cluster) -> None:
    cluster.create("exodus", "--replicas", "5")
    assert "w2" in {task["Node"] for task in cluster.wait_running("exodus", 5)}
    cluster.kill("w2", "node")
    down = wait_until(lambda: cluster.nodes()["w2"]["Status"] == "Down", 45, "w2 is Down")

    def moved() -> bool:
        running = cluster.tasks("exodus")
        return len(running) == 5 and "w2" not in {task["Node"] for task in running}

    took = down + wait_until(moved, 30, "five replicas run elsewhere")
    print(f"dead worker: Down after {down:.1f} s, all replicas elsewhere after {took:.1f} s")
    cluster.start("w2", "node")
    wait_until(lambda: cluster.nodes()["w2"]["Status"] == "Ready", 30, "w2 is Ready")
    wait_until(lambda: not cluster.container_ids("exodus", "w2"), 30, "w2 runs nothing it should not")


def test_daemon_stops_before_its_containers(cluster: Cluster) -> None:
    cluster.create("busy", "--constraint", "node.hostname==w1")
    cluster.wait_running("busy", 1)
    rows = [line.split(None, 1) for line in cluster.exec_on("w1", "ps", "-eo", "ni,args").stdout.splitlines()]
    assert {nice for nice, what in rows if "swarmpy daemon" in what} == {"-10"}
    assert {nice for nice, what in rows if "/bin/serve" in what} == {"0"}
