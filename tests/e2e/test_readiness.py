"""Zero-downtime deploys of programs that take two seconds to listen, on real Engines."""

import re

import pytest

from tests.e2e.cluster import WEB_1, WEB_2, Cluster, wait_until
from tests.e2e.traffic import http_get, traffic, wait_for_response

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]
PORT = 8080
SLOW = ("sh", "-c", "sleep 2; exec /bin/serve")
"""A program that listens two seconds after its start."""
SLOWER = ("sh", "-c", "sleep 8; exec /bin/serve")
"""Enters the mesh before it listens, even on a slow host. The default wait of 10 s would cover it."""
NODES = ("m1", "w1", "w2")


def deploy(cluster: Cluster, *words: str, program: tuple[str, ...] = SLOW) -> list[str]:
    """Deploy the service web with two serving tasks, and return its addresses."""
    command = ["service", "create", "-d", "--name", "web", "-p", f"{PORT}:80", "--replicas", "2", *words]
    cluster.docker(*command, WEB_1, *program)
    cluster.wait_running("web", 2)
    targets = [f"{cluster.lab.node(name).address}:{PORT}" for name in NODES]
    for target in targets:
        wait_for_response(cluster, "c1", target)
    return targets


@pytest.mark.full
@pytest.mark.parametrize("order", ["stop-first", "start-first"])
def test_no_request_fails_while_slow_program_is_scaled_and_updated(cluster: Cluster, order: str) -> None:
    targets = deploy(cluster, "--update-order", order, "--update-parallelism", "1")
    with traffic(cluster, *targets) as load:
        cluster.docker("service", "scale", "-d", "web=4")
        cluster.wait_running("web", 4)
        cluster.docker("service", "update", "-d", "--image", WEB_2, "web")

        def updated() -> bool:
            running = cluster.tasks("web")
            return len(running) == 4 and all(task["Image"].startswith(WEB_2) for task in running)

        wait_until(updated, 120, "all tasks run the new image")
    load.assert_no_failures(min_requests=200)
    assert set(load.result["seen"]["version"]) == {"1", "2"}
    assert len(load.result["seen"]["host"]) >= 6, "old and new tasks had their share"


@pytest.mark.full
def test_requests_are_refused_without_readiness_wait(cluster: Cluster) -> None:
    """Control case: with the wait disabled, the same traffic sees failures."""
    targets = deploy(cluster, "--label", "io.swarmpy.listen-wait=0s", program=SLOWER)
    hosts: set[str] = set()

    def all_listen() -> bool:
        hosts.update(re.findall(r"host=(\S+)", http_get(cluster, "c1", targets[0])))
        return len(hosts) == 4

    with traffic(cluster, *targets) as load:
        cluster.docker("service", "scale", "-d", "web=4")
        cluster.wait_running("web", 4)
        wait_until(all_listen, 45, "all four answer")
    assert load.result["failed"] > 0, load.result
    assert all("refused" in item["error"] for item in load.result["failures"]), load.result
