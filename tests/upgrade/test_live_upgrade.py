"""A running cluster of a released version is upgraded node by node."""

import os

import pytest

from swarmpy import __version__
from swarmpy.lab import lab as labs
from tests.e2e.cluster import WEB_1, WEB_2, Cluster, wait_until
from tests.e2e.route_requests import ROUTE, wait_served
from tests.e2e.traffic import traffic
from tests.upgrade import release
from tests.upgrade.release import wait_version

pytestmark = [pytest.mark.lab, pytest.mark.full]
TWO_TIERS = f"""
services:
  web: {{image: "{WEB_1}", x-routes: ["{ROUTE}"], depends_on: [db], deploy: {{replicas: 2}}}}
  db: {{image: "{WEB_1}", volumes: ["data:/data"]}}
volumes: {{data: {{}}}}
"""


@pytest.fixture
def lab():
    made = labs.up(f"upgrade-{os.getpid()}", print, managers=3, workers=1, with_cluster=False, owned=True)
    yield made
    labs.down(made.name, print)


def test_a_cluster_of_0_1_is_upgraded_under_load_and_new_features_wait_for_it(lab, tmp_path):
    old = release.check_out(lab.folder / "release", "0.1.0")
    cluster = release.form(lab, old)
    names = cluster.managers + cluster.workers
    cluster.swarmpy("swarm", "update", "--dispatcher-heartbeat", "60s")
    cluster.create("web", "--replicas", "4", "-p", "8080:80")
    cluster.wait_running("web", 4)
    before = {name: cluster.containers("web", name) for name in names}
    (tmp_path / "data").write_text("content")

    def replace(name, under=(), version=__version__):
        cluster.kill(name, "daemon")
        labs.start(lab, lab.node(name), "daemon", wrapper=under)
        wait_version(cluster, name, version)

    with traffic(cluster, *(f"{lab.node(name).address}:8080" for name in names), rate=20) as load:
        for name, still_old in (("m1", "m2, m3"), ("m2", "m3")):
            replace(name)
            for words in (["secret", "create", "s", str(tmp_path / "data")],
                          ["service", "create", "-d", "--mode", "global-job", "registry:5000/busybox"]):  # fmt: skip
                assert f"upgrade or demote {still_old}\n" in cluster.swarmpy(*words, check=False).stderr
            refused = cluster.swarmpy("swarm", "ca", "--rotate", check=False)
            assert f"upgrade or remove {still_old}, w1\n" in refused.stderr
        replace("m3")
        assert "upgrade or remove w1\n" in cluster.docker("swarm", "ca", "--rotate", check=False).stderr
        cluster.swarmpy("secret", "create", "s", str(tmp_path / "data"))
        cluster.create("user", "--mode", "global", "--secret", "s")
        assert {row["Node"] for row in cluster.wait_running("user", 3)} == set(cluster.managers)
        assert "upgrade swarmpy on node w1" in cluster.swarmpy("explain", "user").stdout
        assert "upgrade the node first" in cluster.swarmpy("node", "promote", "w1", check=False).stderr
        replace("w1")
        cluster.wait_running("user", 4)
    load.assert_no_failures(min_requests=50)

    follower = next(name for name in ("m2", "m3") if name != cluster.leader())
    replace(follower, old, "0.1.0")
    assert cluster.nodes()[follower]["ManagerStatus"] == "Stalled"
    replace(follower)
    wait_until(
        lambda: cluster.nodes()[follower]["ManagerStatus"] in ("Reachable", "Leader"), 30, "it is back"
    )
    assert cluster.swarmpy("secret", "ls", "--format", "{{.Name}}", node=follower).stdout == "s\n"
    assert {name: cluster.containers("web", name) for name in names} == before


def test_a_locked_cluster_of_0_2_is_upgraded_under_load_and_keeps_its_settings(lab):
    cluster = release.form(lab, release.check_out(lab.folder / "release", "0.2.0"))
    names = cluster.managers + cluster.workers
    cluster.swarmpy("swarm", "update", "--dispatcher-heartbeat", "60s", "--autolock=true")
    key = cluster.swarmpy("swarm", "unlock-key", "-q").stdout
    cluster.create("web", "--replicas", "4", "-p", "8080:80")
    release.use_features_of_0_2(cluster)
    cluster.wait_running("web", 4)

    def observed():
        settings = cluster.docker("info", "--format", "{{json .Swarm.Cluster.Spec}}").stdout
        return settings, {
            (name, one): cluster.containers(one, name) for name in names for one in ("web", "db")
        }

    before = observed()
    with traffic(cluster, *(f"{lab.node(name).address}:8080" for name in names), rate=20) as load:
        for name in names:
            if name == "m2":
                for words in (
                    ("swarm", "update", "--api-port", "2376"),
                    ("service", "update", "-d", "--canary", "10%", "web"),
                ):
                    assert "upgrade or demote m2, m3" in cluster.swarmpy(*words, check=False).stderr
            cluster.kill(name, "daemon")
            labs.start(lab, lab.node(name), "daemon")
            if name in cluster.managers:
                cluster.swarmpy("swarm", "unlock", node=name, stdin=key)
            wait_version(cluster, name, __version__)
            assert "Stalled" not in cluster.swarmpy("node", "ls").stdout
        cluster.swarmpy("swarm", "update", "--api-port", "2376")
    load.assert_no_failures(min_requests=50)
    assert observed() == before
    assert (
        cluster.swarmpy("exec", "db", "cat", "/data/table", "/run/secrets/password").stdout == "row\nsecond"
    )
    runs = cluster.swarmpy("service", "ps", "--format", "{{.CurrentState}}", "migrate").stdout
    assert [line.split()[0] for line in runs.splitlines()] == ["Complete"]


@pytest.mark.timeout(600)
def test_a_site_on_0_3_is_upgraded_under_load_and_then_survives_a_bad_release(lab):
    cluster = release.form(lab, release.check_out(lab.folder / "release", "0.3.0"))
    names = cluster.workers + cluster.managers
    cluster.swarmpy("swarm", "update", "--dispatcher-heartbeat", "60s")
    cluster.create("shop", "--replicas", "2", "--route", ROUTE)
    cluster.create("db", "--mount", "source=data,target=/data")
    cluster.wait_running("db", 1)
    cluster.swarmpy("exec", "db", "sh", "-c", "echo row >/data/table")
    wait_served(cluster)

    def containers():
        return {(name, one): cluster.containers(one, name) for name in names for one in ("shop", "db")}

    targets = (f"{lab.node(name).address}:80" for name in names)
    with traffic(cluster, *targets, rate=20, host="shop.test") as load:
        for name in names:
            if name == "m2":  # an update works while the versions are mixed, but a new option does not
                cluster.swarmpy("service", "update", "--image", WEB_2, "shop", seconds=120)
                added = ("service", "update", "-d", "--route-add", f"{ROUTE},health=/", "shop")
                assert "upgrade or demote m2, m3" in cluster.swarmpy(*added, check=False).stderr
                wait_until(lambda: not cluster.stopping_count("shop"), 60, "the old tasks stop")
            before = containers()
            cluster.kill(name, "daemon")
            labs.start(lab, lab.node(name), "daemon")
            wait_version(cluster, name, __version__)
            assert "Stalled" not in cluster.swarmpy("node", "ls").stdout
            assert containers() == before
        cluster.swarmpy("swarm", "update", "--ingress-isolation", "on")
        crash = ("service", "update", "--entrypoint", "false", "shop")
        failed = cluster.swarmpy(*crash, check=False, seconds=120)
        assert (failed.returncode, "rolled back" in failed.stderr) == (1, True), failed.stderr
    load.assert_no_failures(min_requests=200)
    assert containers() == before
    cluster.swarmpy("service", "update", "--env-add", "A=1", "db", seconds=120)
    assert cluster.swarmpy("exec", "db", "cat", "/data/table").stdout == "row\n"


@pytest.mark.keepalived
@pytest.mark.timeout(600)
def test_a_floating_address_of_0_5_serves_throughout_an_upgrade_and_the_history_stays(lab):
    old = release.check_out(lab.folder / "release", "0.5.0")
    cluster = release.form(lab, old)
    names = cluster.workers + cluster.managers
    cluster.swarmpy("swarm", "update", "--dispatcher-heartbeat", "60s")
    release.use_features_of_0_5(Cluster(lab, old))
    Cluster(lab, old).swarmpy("stack", "deploy", "-c", "-", "shop", stdin=TWO_TIERS, seconds=120)

    def containers():
        return [cluster.containers(one, name) for name in names for one in ("wiki", "shop_web", "shop_db")]

    before = containers()
    with traffic(cluster, f"{lab.floating_address}:80", rate=20, host="shop.test") as load:
        for name in names:
            cluster.kill(name, "daemon")
            labs.start(lab, lab.node(name), "daemon")
            wait_version(cluster, name, __version__)
            assert "Stalled" not in cluster.swarmpy("node", "ls").stdout
        cluster.swarmpy("stack", "deploy", "-c", "-", "shop", stdin=TWO_TIERS, seconds=120)
        wait_until(lambda: not cluster.swarmpy("status", check=False).returncode, 60, "all is well")
    load.assert_no_failures(min_requests=100)
    assert containers() == before
    assert "started version 1" in cluster.swarmpy("service", "logs", "--grep", "started", "wiki").stdout
    assert f"update to {WEB_2}" in cluster.swarmpy("explain", "--since", "1h").stdout
    cluster.swarmpy("service", "restore", "wiki", seconds=120)
    assert cluster.swarmpy("exec", "wiki", "cat", "/data/versions").stdout == "1\n1\n"
