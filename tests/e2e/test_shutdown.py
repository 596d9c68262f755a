"""A node whose host shuts down stops its tasks gracefully. `python -m tests.qemu --reboot` covers systemd's part."""

import signal

import pytest

from swarmpy.lab import nodes
from tests.e2e.cluster import Cluster, wait_until
from tests.e2e.traffic import traffic, wait_for_response

pytestmark = [pytest.mark.lab, pytest.mark.timeout(180)]
PROGRAM = "trap 'killall httpd; sleep 3; exit 3' USR1; httpd -p 80 -h /www; sleep 1000 & wait"
"""Stops serving on its stop signal, and exits with 3 if it is given the time."""


def test_shutdown_fails_no_request_and_the_replacement_waits(cluster: Cluster) -> None:
    flags = ("--replicas", "2", "-p", "8080:80", "--constraint", "node.role==worker")
    cluster.create("web", *flags, "--stop-signal", "SIGUSR1", command=("sh", "-c", PROGRAM))
    assert {task["Node"] for task in cluster.wait_running("web", 2)} == {"w1", "w2"}
    [old], survivor = cluster.container_ids("web", "w1"), cluster.containers("web", "w2")
    target, w1 = f"{cluster.lab.node('m1').address}:8080", cluster.lab.node("w1")
    wait_for_response(cluster, "c1", target)
    with traffic(cluster, target, rate=20) as load:
        nodes.signal_program(cluster.lab, w1, "daemon", signal.SIGPWR)
        wait_until(lambda: not nodes.find_program(cluster.lab, w1, "daemon"), 60, "the daemon has exited")
        assert cluster.nodes()["w1"]["Status"] == "Down"
        wait_until(lambda: len(cluster.container_ids("web", "w2")) == 2, 30, "the replacement runs")
    load.assert_no_failures(min_requests=20)
    state = cluster.engine("inspect", "-f", "{{.State.ExitCode}} {{.State.FinishedAt}}", old, node="w1")
    code, finished = state.stdout.split()
    assert code == "3"
    [(_, started)] = cluster.containers("web", "w2").items() - survivor.items()
    assert started > finished
    assert "Failed" not in cluster.swarmpy("service", "ps", "web").stdout
    cluster.start("w1", "daemon")
    wait_until(lambda: cluster.nodes()["w1"]["Status"] == "Ready", 30, "the node is back")
    assert "Message" not in cluster.swarmpy("node", "inspect", "w1", "-f", "{{json .Status}}").stdout
