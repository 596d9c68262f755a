"""A routed site calls its database by name, while the database's node stalls, is cut off and loses power.

With `pytest -s`, the test prints the failed requests and the timeline.
"""

import os
import signal
import time
from collections.abc import Iterator

import pytest

from swarmpy.lab import lab as labs
from swarmpy.lab import nodes
from tests.e2e.cluster import Cluster, wait_until
from tests.e2e.traffic import traffic

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.destructive, pytest.mark.timeout(600)]
HOST = "shop.test"
FRONT = "sed -i '1a wget -qO/dev/null http://db/ || STATUS=500' /www/cgi-bin/index.cgi; exec serve"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Three managers. The database has a volume on m2, and takes 5 s to start."""
    name = f"outages-{os.getpid()}"
    made = Cluster(labs.up(name, print, managers=3, workers=0, owned=True))
    try:
        made.swarmpy("network", "create", "--driver", "overlay", "back")
        placement = ["--mount", "src=data,dst=/data", "--constraint", "node.hostname==m2"]
        made.create("db", "--network", "back", *placement, command=("sh", "-c", "sleep 5; exec serve"))
        route = ["--route", f"{HOST},tls=off", "--replicas", "3"]
        made.create("web", "--network", "back", *route, command=("sh", "-c", FRONT))
        made.wait_running("web", 3, seconds=90)
        wait_until(lambda: all(serves(made, node) for node in made.managers), 60, "the site serves")
        yield made
    finally:
        labs.down(name, print)


def serves(cluster: Cluster, node: str) -> bool:
    words = ["curl", "-sf", "--noproxy", "*", "-m", "5", "-H", f"Host: {HOST}", f"http://{node}/"]
    return labs.run_on_node(cluster.lab, "c1", words).returncode == 0


def wait_for(cluster: Cluster, status: str) -> None:
    wait_until(lambda: cluster.nodes()["m2"]["Status"] == status, 60, f"m2 is {status}")


def wait_for_timeline(cluster: Cluster, *phrases: str) -> str:
    def timeline() -> str:
        return " ".join(cluster.swarmpy("explain", "--since", "1h").stdout.split())

    wait_until(lambda: all(phrase in timeline() for phrase in phrases), 30, f"the timeline has {phrases}")
    print(cluster.swarmpy("explain", "--since", "1h").stdout)
    return timeline()


def test_a_stalled_daemon_costs_no_restart_and_no_request(cluster):
    database = cluster.containers("db", "m2")
    daemon = nodes.find_program(cluster.lab, cluster.lab.node("m2"), "daemon")
    with traffic(cluster, "m1:80", "m2:80", "m3:80", rate=6, host=HOST) as sent:
        os.kill(daemon.pid, signal.SIGSTOP)
        try:
            wait_for(cluster, "Down")
            assert "db 0/1" in cluster.swarmpy("service", "ls", "--format", "{{.Name}} {{.Replicas}}").stdout
            time.sleep(4)
        finally:
            os.kill(daemon.pid, signal.SIGCONT)
        wait_for(cluster, "Ready")
        wait_until(lambda: not cluster.stopping_count("web"), 60, "the replaced task has stopped")
        time.sleep(5)
    print(sent.result)
    sent.assert_no_failures(min_requests=10)
    assert cluster.containers("db", "m2") == database
    wait_for_timeline(cluster, "the machine still answered", "the daemon stalled")


def test_the_database_serves_as_soon_as_the_network_does(cluster):
    database = cluster.containers("db", "m2")
    with cluster.cut_off("m2"):
        wait_for(cluster, "Down")
        time.sleep(2)
    with traffic(cluster, "m1:80", "m3:80", rate=6, host=HOST) as sent:
        print(wait_until(lambda: serves(cluster, "m2"), 60, "m2 serves"), "s until m2 serves visitors")
        wait_for(cluster, "Ready")
        time.sleep(8)
    print(sent.result)
    sent.assert_no_failures(min_requests=5)
    assert cluster.containers("db", "m2") == database
    wait_for_timeline(cluster, "the machine did not answer", "cut off from the network")


def test_a_short_power_cut_is_no_failure_of_the_service(cluster):
    [old] = cluster.tasks("db")
    with cluster.long_heartbeat_period():
        cluster.kill("m2", "node")
        cluster.start("m2", "node")
        wait_until(lambda: {one["ID"] for one in cluster.tasks("db")} - {old["ID"]}, 90, "db is replaced")
    wait_until(lambda: all(serves(cluster, node) for node in cluster.managers), 60, "the site serves")
    assert "non-zero exit" not in cluster.swarmpy("service", "ps", "--no-trunc", "db").stdout
    assert "non-zero exit" not in wait_for_timeline(cluster, "the machine had rebooted")
