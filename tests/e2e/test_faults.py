"""Recovery from killed containers, daemons, Engines and machines.

Times are printed (pytest -s), not asserted: the simulator bounds them in virtual time, and `python -m tests.faults`
measures them on a real cluster.
"""

import signal
import time

import pytest

from swarmpy.lab import nodes
from tests.e2e.cluster import Cluster, wait_until
from tests.e2e.private_labs import new_lab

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


@pytest.mark.full
def test_restarts_of_the_daemon_and_the_engine_keep_containers(subtests: pytest.Subtests) -> None:
    with new_lab("restarts", workers=1) as cluster:
        with subtests.test("graceful stop"):
            check_graceful_daemon_stop_gets_grace_period(cluster)
        for component in ("daemon", "engine"):
            with subtests.test(f"killed {component}"):
                check_kill_keeps_containers(cluster, component)


def check_graceful_daemon_stop_gets_grace_period(cluster: Cluster) -> None:
    """It is longer than for a crash. tests/sim/scenarios/test_membership.py checks the full length."""
    cluster.create("steady", "--replicas", "2")
    spread = {task["Node"] for task in cluster.wait_running("steady", 2)}
    before = cluster.containers("steady", "w1")
    node = cluster.lab.node("w1")
    nodes.signal_program(cluster.lab, node, "daemon", signal.SIGTERM)
    wait_until(lambda: nodes.find_program(cluster.lab, node, "daemon") is None, 20, "the daemon has ended")
    gone = time.monotonic()
    wait_until(lambda: cluster.nodes()["w1"]["Status"] != "Ready", 10, "w1 is missed")
    while time.monotonic() < gone + 14:
        time.sleep(1)
        assert cluster.nodes()["w1"]["Status"] != "Down"
        assert len(cluster.tasks("steady")) == 2
    cluster.start("w1", "daemon")
    wait_until(lambda: cluster.nodes()["w1"]["Status"] == "Ready", 30, "w1 is Ready")
    assert {task["Node"] for task in cluster.wait_running("steady", 2)} == spread
    assert len(before) == 1
    assert cluster.containers("steady", "w1") == before


def check_kill_keeps_containers(cluster: Cluster, component: str) -> None:
    service = f"outlives-{component}"
    cluster.create(service, "--replicas", "2", "--constraint", "node.hostname==w1")
    cluster.wait_running(service, 2)
    before = cluster.containers(service, "w1")
    cluster.kill("w1", component)
    cluster.start("w1", component)
    wait_until(lambda: cluster.nodes()["w1"]["Status"] == "Ready", 30, "w1 is Ready")
    # A change applied after the restart proves that the daemon has adopted its tasks.
    cluster.swarmpy("service", "scale", "-d", f"{service}=3")
    cluster.wait_running(service, 3)
    assert len(before) == 2
    assert before.items() <= cluster.containers(service, "w1").items()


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
