"""`node upgrade` installs the version that a node already runs, if its pins or its source of Python change."""

import os
import sys
from contextlib import closing

import pytest

from swarmpy import __version__
from swarmpy.lab import lab as labs
from tests import lab_installs
from tests.e2e.cluster import Cluster
from tests.features.maintenance.lab_upgrades import broken_package, node, versions
from tests.features.maintenance.machines import Machines

pytestmark = [pytest.mark.lab, pytest.mark.ssh, pytest.mark.full, pytest.mark.timeout(1200)]


@pytest.fixture
def machines(tmp_path, monkeypatch):
    lab_installs.fetch(tmp_path)
    lab = labs.up(f"pins-{os.getpid()}", print, managers=1, workers=1, owned=True)
    try:
        with closing(Machines(Cluster(lab), tmp_path, ())) as made:
            monkeypatch.setenv("PATH", made.ssh.path)
            yield made
    finally:
        labs.down(lab.name, print)


def test_other_pins_are_installed_and_a_failure_returns_to_the_previous_python(machines, tmp_path):
    cluster = machines.cluster
    cluster.swarmpy("swarm", "update", "--dispatcher-heartbeat", "60s")
    cluster.create("web", "--constraint", "node.role==worker")
    cluster.wait_running("web", 1)
    before, unit = cluster.containers("web", "w1"), machines.unit(cluster.lab.node("w1"))
    channel = ("--python-channel", str(tmp_path / "conda"))

    assert node(cluster, "upgrade", "w1", *channel)[0] == 0
    [first] = tmp_path.glob("w1/opt/releases/*")
    assert first.name in unit.read_text()
    for flags in ((), channel):
        assert "1. w1" not in node(cluster, "upgrade", "--plan", "w1", *flags)[1]
    assert "another source" in node(cluster, "upgrade", "--plan", "w1", "--python", sys.executable)[1]

    site = broken_package(tmp_path, "daemon.py", "import sys\nif 'daemon' in sys.argv: sys.exit('broken')")
    with (site / "swarmpy/host/python.lock").open("a") as lock:
        lock.write("# other pins\n")
    code, output = node(cluster, "upgrade", "w1", site=site)
    assert (code, "with other pinned packages" in output, "is back on" in output) == (1, True, True)
    assert len(list(tmp_path.glob("w1/opt/releases/*/python/bin/python3"))) == 2
    assert first.name in unit.read_text()
    assert versions(cluster) == {(__version__, "Ready", "Active")}
    assert cluster.containers("web", "w1") == before
