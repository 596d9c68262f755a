"""Failing health checks on real Engines, with the usual settings: every 5 s, five retries, no start period."""

import time

import pytest

from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.e2e.route_requests import ROUTE, get, wait_served

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(900)]

BUSYBOX = "registry:5000/busybox"
USUAL = ("--health-interval", "5s", "--health-retries", "5")
DATABASE = "if [ -e /data/open ]; then sleep 45; fi; touch /data/open /ready; while :; do sleep 1; done"
"""It needs 45 s to recover from a crash, and starts over if it is killed meanwhile."""


def ids(cluster: Cluster, service: str) -> set[str]:
    return {task["ID"] for task in cluster.tasks(service)}


def run_in(cluster: Cluster, service: str, *command: str) -> None:
    for task in ids(cluster, service):
        cluster.swarmpy("exec", task, *command)


def test_a_slow_recovery_a_broken_cache_and_a_deadlock(cluster: Cluster) -> None:
    cluster.swarmpy("network", "create", "-d", "overlay", "back")
    volume = ("--mount", "src=recovering,dst=/data", "--health-cmd", "test -e /ready", *USUAL)
    cluster.create("db", *volume, image=BUSYBOX, command=("sh", "-c", DATABASE))
    cluster.create("cache", "--network", "back")
    cluster.wait_running("cache", 1, seconds=90)
    check = "test ! -e /stuck && wget -q -O /dev/null http://cache/ || { echo pw=hunter2; false; }"
    options = ("--route", ROUTE, "--replicas", "3", "--network", "back", "--health-cmd", check, *USUAL)
    cluster.swarmpy("service", "create", "--name", "web", *options, WEB_1, seconds=180)
    wait_served(cluster)
    replicas = ids(cluster, "web")

    [crashed] = cluster.wait_running("db", 1)
    cluster.engine("kill", *cluster.container_ids("db", crashed["Node"]), node=crashed["Node"])
    run_in(cluster, "cache", "mv", "/www/cgi-bin", "/www/gone")
    replies, statuses = [], ""
    until = time.monotonic() + 60
    while time.monotonic() < until:
        replies += [get(cluster, node) for node in cluster.workers]
        statuses += cluster.swarmpy("status", check=False).stdout
        time.sleep(2)
    print(statuses)
    assert [reply for reply in replies if not reply.endswith("200")] == []
    assert ids(cluster, "web") == replicas
    assert "3 tasks have begun to fail the health check, and traffic continues" in statuses
    assert "start_period" in statuses
    run_in(cluster, "cache", "mv", "/www/gone", "/www/cgi-bin")
    wait_until(lambda: "converged" in cluster.swarmpy("explain", "web").stdout, 90, "web has recovered")
    cluster.wait_running("db", 1, seconds=90)
    assert len(cluster.swarmpy("service", "ps", "-q", "db").stdout.split()) == 2

    wait_until(lambda: len(ids(cluster, "web")) == 3 and not cluster.stopping_count("web"), 60, "it is calm")
    stuck = ids(cluster, "web")
    run_in(cluster, "web", "touch", "/stuck")
    wait_until(lambda: len(ids(cluster, "web") - stuck) == 3, 360, "the deadlocked tasks are replaced")
    timeline = cluster.swarmpy("explain", "--since", "1h", "web").stdout
    print(timeline)
    assert "began to fail its health check" in timeline
    assert "hunter2" not in statuses + timeline


@pytest.mark.destructive
def test_an_unhealthy_task_keeps_running_without_a_leader(cluster: Cluster) -> None:
    check = ("--health-cmd", "test ! -e /stuck", "--health-interval", "1s", "--health-retries", "2")
    cluster.create("web", "--replicas", "2", "--constraint", "node.hostname==w1", *check)
    cluster.wait_running("web", 2, seconds=90)
    sick = cluster.container_ids("web", "w1")[0]
    for manager in cluster.managers:
        cluster.kill(manager, "daemon")
    cluster.engine("exec", sick, "touch", "/stuck", node="w1")
    cluster.kill("w1", "daemon")
    cluster.start("w1", "daemon")
    time.sleep(15)
    state = cluster.engine("inspect", "-f", "{{.State.Running}} {{.State.Health.Status}}", sick, node="w1")
    assert state.stdout.strip() == "true unhealthy"
    cluster.start_all()
    wait_until(lambda: sick not in cluster.container_ids("web", "w1"), 120, "the leader stops it")
    cluster.wait_running("web", 2, seconds=90)
    assert "unhealthy container" in cluster.swarmpy("service", "ps", "--no-trunc", "web").stdout
