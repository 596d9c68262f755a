"""A running cluster of a released version is upgraded, node by node or all at once."""

import os
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from swarmpy import __version__
from swarmpy.lab import lab as labs
from tests.e2e.cluster import Cluster, wait_until
from tests.e2e.traffic import traffic
from tests.upgrade import release
from tests.upgrade.release import wait_version

pytestmark = [pytest.mark.lab, pytest.mark.full]


@pytest.fixture
def lab():
    made = labs.up(f"upgrade-{os.getpid()}", print, managers=3, workers=1, with_cluster=False, owned=True)
    yield made
    labs.down(made.name, print)


def restart(cluster, name, wrapper=()):
    cluster.kill(name, "daemon")
    labs.start(cluster.lab, cluster.lab.node(name), "daemon", wrapper=wrapper)


def form_0_2(lab):
    """Return a cluster with the oldest defaults. The database `db` has a row on w1, but may run anywhere."""
    old = release.check_out(lab.folder / "0.2.0", "0.2.0")
    release.form(lab, old)
    cluster = Cluster(lab, old)
    cluster.create("web", "--replicas", "4", "-p", "8080:80")
    cluster.wait_running("web", 4)
    for availability in ("pause", "active"):
        for name in cluster.managers:
            cluster.swarmpy("node", "update", "--availability", availability, name)
        if availability == "pause":
            cluster.create("db", "--mount", "source=data,target=/data")
            cluster.wait_running("db", 1)
    cluster.swarmpy("exec", "db", "sh", "-c", "echo row >/data/table")
    return Cluster(lab), old


def running(cluster):
    names = cluster.managers + cluster.workers
    return {(name, one): cluster.container_ids(one, name) for name in names for one in ("web", "db")}


def load_on(cluster, names):
    return traffic(cluster, *(f"{cluster.lab.node(name).address}:8080" for name in names), rate=20)


def check_database_waits(cluster, before):
    """While w1 is away, its `web` task is replaced, and `db` is not."""
    wait_until(
        lambda: sum(len(cluster.container_ids("web", one)) for one in cluster.managers) == 4, 90, "web"
    )
    wait_until(lambda: "w1" in cluster.swarmpy("explain", "db").stdout, 30, "db waits for w1")
    time.sleep(10)  # longer than the restart delay
    assert [name for name in cluster.managers if cluster.container_ids("db", name)] == []
    assert cluster.container_ids("db", "w1") == before["w1", "db"] != []


def check_database_returns(cluster, before):
    restart(cluster, "w1")
    wait_version(cluster, "w1", __version__)
    cluster.wait_running("db", 1)
    assert cluster.container_ids("db", "w1") == before["w1", "db"]
    assert cluster.swarmpy("exec", "db", "cat", "/data/table").stdout == "row\n"


@pytest.mark.timeout(600)
def test_an_old_cluster_is_upgraded_live_from_the_previous_release(lab):
    cluster, _ = form_0_2(lab)
    previous = release.check_out(lab.folder / "previous", release.LATEST)
    names = cluster.workers + cluster.managers
    cluster.swarmpy("swarm", "update", "--dispatcher-heartbeat", "60s")
    before = running(cluster)
    with load_on(cluster, names) as load:
        for name in names:
            cluster.kill(name, "daemon")
        for name in names:
            labs.start(lab, lab.node(name), "daemon", wrapper=previous)
        for name in names:
            wait_version(cluster, name, release.LATEST)
        for name in ("m1", "m2"):  # a manager can still go back
            restart(cluster, name)
            wait_version(cluster, name, __version__)
        assert "Upgrade incomplete" in cluster.swarmpy("status", check=False).stdout
        restart(cluster, "m2", previous)
        wait_version(cluster, "m2", release.LATEST)
        for name in ("w1", "m3", "m2"):
            assert "Stalled" not in cluster.swarmpy("node", "ls").stdout
            restart(cluster, name)
            wait_version(cluster, name, __version__)
        cluster.swarmpy("swarm", "update", "--dispatcher-heartbeat", "5s")
        wait_until(lambda: not cluster.swarmpy("status", check=False).returncode, 60, "all is well")
    load.assert_no_failures(min_requests=100)
    assert running(cluster) == before

    cluster.kill("w1", "daemon")
    check_database_waits(cluster, before)
    labs.start(lab, lab.node("w1"), "daemon", wrapper=previous)
    wait_until(lambda: cluster.nodes()["w1"]["Status"] == "Too old", 60, "w1 is refused")
    assert "swarmpy node upgrade w1" in cluster.swarmpy("status", check=False).stdout
    check_database_waits(cluster, before)
    check_database_returns(cluster, before)


@pytest.mark.timeout(600)
def test_a_locked_cluster_of_0_2_is_upgraded_all_at_once_and_a_forgotten_node_keeps_its_data(lab):
    cluster, old = form_0_2(lab)
    Cluster(lab, old).swarmpy("swarm", "update", "--autolock=true")
    key = cluster.swarmpy("swarm", "unlock-key", "-q").stdout
    before = running(cluster)

    def restart_all(names):
        for name in names:
            cluster.kill(name, "daemon")
        for name in names:
            labs.start(lab, lab.node(name), "daemon")
        with ThreadPoolExecutor() as pool:
            list(
                pool.map(
                    lambda name: cluster.swarmpy("swarm", "unlock", node=name, stdin=key), cluster.managers
                )
            )
        for name in names:
            wait_version(cluster, name, __version__)

    with load_on(cluster, cluster.managers) as load:
        restart_all(cluster.managers)
        wait_until(lambda: cluster.nodes()["w1"]["Status"] == "Too old", 60, "w1 is refused")
        told = Cluster(lab, old).swarmpy("info", node="w1").stdout
        assert "or all daemons at once" in told
        check_database_waits(cluster, before)
        check_database_returns(cluster, before)
    load.assert_no_failures(min_requests=100)
    for name in cluster.managers:
        assert set(before[name, "web"]) <= set(cluster.container_ids("web", name))

    cluster.kill("w1", "daemon")
    check_database_waits(cluster, before)
