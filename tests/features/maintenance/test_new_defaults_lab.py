"""What `node upgrade` and the installer say to an older cluster, and how they upgrade it."""

import os
import re
import signal
import subprocess
import time
from contextlib import closing

import pytest

from swarmpy import __version__
from swarmpy.features.maintenance.cli.api import Api
from swarmpy.host import wheel
from swarmpy.host.versions import PREVIOUS_RELEASE
from swarmpy.lab import lab as labs
from swarmpy.model.labels.settings import SETTINGS
from tests.cli.ssh.server import ROOT
from tests.e2e.cluster import Cluster, wait_until
from tests.features.maintenance.lab_upgrades import node, versions
from tests.features.maintenance.machines import Machines
from tests.upgrade import release

pytestmark = [pytest.mark.lab, pytest.mark.ssh, pytest.mark.full, pytest.mark.timeout(900)]


@pytest.fixture
def machines(request, tmp_path, monkeypatch):
    """A cluster of the release in the parameter, with a task on each node."""
    lab = labs.up(f"defaults-{os.getpid()}", print, managers=1, workers=2, with_cluster=False, owned=True)
    try:
        installed = release.check_out(lab.folder / "release", request.param)
        cluster = release.form(lab, installed)
        cluster.create("web", "--replicas=3", "-p", "8080:80")
        cluster.create("admin", "-p", "8081:80")
        cluster.wait_running("web", 3)
        with closing(Machines(cluster, tmp_path, installed)) as made:
            monkeypatch.setenv("PATH", made.ssh.path)
            yield made
    finally:
        labs.down(lab.name, print)


def install(cluster, name):
    package = cluster.lab.folder / wheel.WHEEL_NAME
    package.write_bytes(wheel.build_wheel())
    words = ["ssh", cluster.lab.node(name).address, f"{ROOT}/deploy/install.sh", str(package)]
    done = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    print(done.stdout, done.stderr)
    return done.returncode, done.stdout + done.stderr


def advice(output):
    return re.findall(r"To keep the old value: swarmpy (.*)", output)


def containers(cluster):
    return {name: cluster.containers("web", name) for name in ("m1", "w1", "w2")}


def status(cluster):
    return cluster.swarmpy("status", check=False).stdout


def settings(cluster):
    status = Api(cluster.socket("m1", "SWARMPY_HOST")).get("/swarmpy/v1/status")["cluster"]
    return status["volume_affinity"], status["memory_guard"]


@pytest.mark.parametrize("machines", [PREVIOUS_RELEASE], indirect=True)
def test_a_worker_that_is_down_follows_later(machines):
    cluster, lab = machines.cluster, machines.cluster.lab
    code, output = node(cluster, "upgrade", "--all", "--plan")
    assert (code, advice(output), "can be downgraded" in output) == (0, [], True)

    cluster.swarmpy("node", "update", "--availability=drain", "w2")
    wait_until(
        lambda: not cluster.containers("web", "w2") and cluster.wait_running("web", 3), 60, "w2 is empty"
    )
    cluster.kill("w2", "daemon")
    wait_until(lambda: cluster.nodes()["w2"]["Status"] == "Down", 90, "w2 is down")
    before = containers(cluster)
    code, output = node(cluster, "upgrade", "--all", "--allow-downtime")
    assert (code, "swarmpy node upgrade w2" in output, containers(cluster)) == (0, True, before)
    assert re.search("Upgrade incomplete.*w2", status(cluster), re.DOTALL)

    previous_unit = machines.unit(lab.node("w2")).read_text()
    for state in ("Ready", "Too old"):  # the second time, it returns after the upgrade is complete
        machines.unit(lab.node("w2")).write_text(previous_unit)
        machines.restart(lab.node("w2"))
        expected = (PREVIOUS_RELEASE, state, "Drain")
        wait_until(lambda expected=expected: expected in versions(cluster), 60, "w2 is back")
        assert node(cluster, "upgrade", "--all")[0] == 0
        assert {row[:2] for row in versions(cluster)} == {(__version__, "Ready")}
        wait_until(lambda: "Upgrade incomplete" not in status(cluster), 20, "the upgrade is complete")


@pytest.mark.parametrize("machines", ["0.2.0"], indirect=True)
def test_an_older_cluster_is_refused_and_upgraded_all_at_once(machines):
    cluster, before = machines.cluster, containers(machines.cluster)
    for code, output in (node(cluster, "upgrade", "--all"), install(cluster, "m1"), install(cluster, "w1")):
        assert (code, "runs 0.2.0" in output, "--dispatcher-heartbeat 1h" in output) == (1, True, True)
    assert len(advice(node(cluster, "upgrade", "--all")[1])) == len(SETTINGS)
    assert not any(machines.folder.glob("*/opt/releases"))

    cluster.swarmpy("swarm", "update", "--memory-guard", "off")
    Cluster(cluster.lab, machines.release).swarmpy("swarm", "update", "--dispatcher-heartbeat", "1h")
    for member in cluster.lab.members:
        machines.end_daemon(member, signal.SIGTERM)
    assert [install(cluster, name)[0] for name in ("w1", "m1")] == [0, 0]
    time.sleep(45)  # longer than the grace period after a cold start
    assert install(cluster, "w2")[0] == 0
    wait_until(lambda: versions(cluster) == {(__version__, "Ready", "Active")}, 60, "all nodes are Ready")
    cluster.swarmpy("swarm", "update", "--dispatcher-heartbeat", "5s")
    time.sleep(10)
    assert (versions(cluster), containers(cluster)) == ({(__version__, "Ready", "Active")}, before)
    assert settings(cluster) == ("auto", False)
