"""Runs that are repeated or interrupted, on a real cluster and over real ssh."""

import os
import signal
import subprocess
import sys
import time
from contextlib import closing, contextmanager, suppress

import pytest

from swarmpy import __version__
from swarmpy.host.versions import PREVIOUS_RELEASE
from swarmpy.lab import lab as labs
from tests.e2e.cluster import wait_until
from tests.features.maintenance.lab_upgrades import NEVER_READY, broken_package, node, versions
from tests.features.maintenance.machines import Machines
from tests.upgrade import release

pytestmark = [pytest.mark.lab, pytest.mark.ssh, pytest.mark.full, pytest.mark.timeout(600)]
IN_SERVICE = {(__version__, "Ready", "Active")}


@pytest.fixture
def machines(request, tmp_path, monkeypatch):
    """A manager and a worker of this version, or of the release in the parameter."""
    lab = labs.up(f"rerun-{os.getpid()}", print, managers=1, workers=1, with_cluster=False, owned=True)
    try:
        old = release.check_out(lab.folder / "release", request.param) if hasattr(request, "param") else ()
        with closing(Machines(release.form(lab, old), tmp_path, old)) as made:
            monkeypatch.setenv("PATH", made.ssh.path)
            yield made
    finally:
        labs.down(lab.name, print)


@contextmanager
def started(cluster, *words, site=None):
    """Start `swarmpy node` as from a laptop, in a process group that its ssh clients share."""
    host = f"ssh://{cluster.lab.node('m1').address}"
    command = ["env", "--default-signal", sys.executable, "-m", "swarmpy", "-H", host, "node", *words]
    with subprocess.Popen(
        command, cwd=site, text=True, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, process_group=0
    ) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def end(process, signum):
    os.killpg(process.pid, signum)
    print(process.communicate()[0])


def test_new_work_is_done_after_a_run_that_rebooted_its_own_machine(machines, tmp_path):
    cluster = machines.cluster
    own = [sys.executable, "-m", "swarmpy", "node", "reboot", "--allow-downtime", "m1"]

    def reboot(*words):
        machines.events.clear()
        done = labs.run_on_node(cluster.lab, "m1", [*own, *words], timeout=120)
        print(done.stdout, done.stderr)
        wait_until(machines.is_idle, 120, "m1 has rebooted")
        wait_until(lambda: versions(cluster) == IN_SERVICE, 60, "it needs nobody to finish")
        return machines.events

    assert reboot() == ["reboot m1"]
    assert reboot("--run", f"echo ran >>{tmp_path}/log") == ["reboot m1"]
    assert (tmp_path / "log").read_text() == "ran\n"
    labs.run_on_node(cluster.lab, "m1", ["touch", "/run/reboot-required"])
    assert reboot("--if-required") == ["reboot m1"]
    assert reboot("--if-required") == []


def test_a_hangup_cleans_up_and_a_node_that_a_kill_leaves_paused_is_a_problem(machines):
    cluster = machines.cluster

    def is_reported():
        return "Reboot interrupted" in cluster.swarmpy("doctor", "--cluster", check=False).stdout

    def interrupt(signum):
        with started(cluster, "reboot", "w1") as process:
            wait_until(lambda: cluster.nodes()["w1"]["Availability"] == "Pause", 60, "w1 is being emptied")
            end(process, signum)

    interrupt(signal.SIGHUP)
    assert (versions(cluster), cluster.swarmpy("config", "ls", "-q").stdout) == (IN_SERVICE, "")
    interrupt(signal.SIGKILL)
    assert not is_reported(), "while the lease lasts, the command may be running"
    cluster.swarmpy("config", "rm", "swarmpy-maintenance")
    assert is_reported()
    assert node(cluster, "reboot", "--all", "--if-required")[0] == 0
    assert (versions(cluster), is_reported(), machines.events) == (IN_SERVICE, False, [])


@pytest.mark.parametrize("repeats_command", [True, False])
def test_a_second_run_waits_for_the_command_of_the_first(machines, tmp_path, repeats_command):
    cluster, log = machines.cluster, tmp_path / "log"
    run = (
        "--run",
        f"echo start >>{log}; until [ -e {log}.go ]; do echo .; sleep 0.2; done; echo end >>{log}",
    )
    with started(cluster, "reboot", "w1", *run) as first:
        wait_until(log.exists, 60, "the command runs")
        end(first, signal.SIGINT)
    with started(cluster, "reboot", "w1", *(run if repeats_command else ())) as second:
        assert "Logging in" in second.stdout.readline()
        assert "is still running" in second.stdout.readline()
        assert (log.read_text(), machines.events) == ("start\n", [])
        log.with_suffix(".go").touch()
        print(second.communicate()[0])
    assert (second.returncode, log.read_text(), machines.events) == (0, "start\nend\n", ["reboot w1"])
    assert versions(cluster) == IN_SERVICE


@pytest.mark.parametrize("machines", [PREVIOUS_RELEASE], indirect=True)
def test_an_interrupted_upgrade_leaves_no_manager_locked_and_no_broken_daemon(machines, tmp_path):
    cluster = machines.cluster
    cluster.swarmpy("swarm", "update", "--autolock=true")

    def interrupt(name, signum, site=None):
        with started(cluster, "upgrade", "--allow-downtime", name, site=site) as process:
            wait_until(lambda: f"restart {name}" in machines.events, 180, "the daemon restarts")
            end(process, signum)

    interrupt("m1", signal.SIGINT)
    expected = IN_SERVICE | {(PREVIOUS_RELEASE, "Ready", "Active")}
    wait_until(lambda: versions(cluster) == expected, 20, "m1 is unlocked")
    code, output = node(cluster, "upgrade", "m1")
    assert (code, "finish that" in output, machines.events) == (0, True, ["restart m1"])

    interrupt("w1", signal.SIGKILL, broken_package(tmp_path, "agent/agent.py", NEVER_READY))
    cluster.swarmpy("config", "rm", "swarmpy-maintenance")
    code, output = node(cluster, "upgrade", "w1")
    assert (code, f"w1 is back on {PREVIOUS_RELEASE}" in output, versions(cluster)) == (1, True, expected)


def test_a_reboot_waits_for_apt_and_the_load_balancer_but_not_into_a_broken_installation(machines):
    cluster, own = machines.cluster, machines.folder / "w1"
    program = (own / "bin/swarmpy").read_text()
    upgrade = "echo 'exec /usr/bin/python3 -I -m swarmpy' >/usr/local/bin/swarmpy"
    code, output = node(cluster, "reboot", "w1", "--run", upgrade, "--timeout", "40s")
    assert (code, machines.events, versions(cluster)) == (1, [], IN_SERVICE)
    assert "swarmpy would not start on w1 after a reboot" in output
    assert "No module named swarmpy" in output

    (own / "bin/swarmpy").write_text(program)
    (own / "inhibited").touch()
    with started(cluster, "reboot", "w1", "--load-balancer-wait", "8s") as process:
        lines = [(time.monotonic(), line.strip()) for line in process.stdout]
        assert (process.wait(), machines.events, versions(cluster)) == (0, ["reboot w1"], IN_SERVICE)
    at = {line: moment for moment, line in lines}
    assert "w1: Trying again, because the reboot was refused: Operation inhibited by APT" in at
    assert at["w1: Rebooting"] - at["w1: Moving its tasks away"] > 7
    assert at["w1: Rebooted"] - at["w1: Waiting for the services"] > 7
