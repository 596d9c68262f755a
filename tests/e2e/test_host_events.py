"""A host's routine events, on real Engines: the Engine restarts, and a firewall reload erases its rules."""

import json
import os
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from swarmpy.lab import lab as labs
from swarmpy.lab import nodes
from tests import postgres
from tests.e2e.cluster import Cluster, wait_until
from tests.plugins.debian13 import ENGINE_DIR

pytestmark = [
    pytest.mark.lab,
    pytest.mark.full,
    pytest.mark.engines,
    pytest.mark.postgres,
    pytest.mark.timeout(400),
]

CLIENTS = {
    "busybox": "nslookup -type=a db | grep -q 'Address: 10'",
    "wget": "wget -qO- http://db/",
    "glibc": "psql -h db 2>&1 | grep -q 'Connection refused'",
    "glibc-tcp": "RES_OPTIONS=use-vc psql -h db 2>&1 | grep -q 'Connection refused'",
}
"""Commands that succeed if they resolve `db`, which is a web server."""


class Host:
    """A one-node cluster with the services `db` and `app`."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.lab, self.node = cluster, cluster.lab, cluster.lab.node("m1")
        cluster.docker("network", "create", "-d", "overlay", "back")
        cluster.create("db", "--network", "back")
        cluster.create("app", "--network", "back", image=postgres.push(cluster), command=("sleep", "9999"))
        cluster.wait_running("db", 1)
        cluster.wait_running("app", 1, seconds=90)
        self.started = cluster.containers("app", "m1")
        [self.container] = self.started
        self.pid = cluster.engine("inspect", "-f", "{{.State.Pid}}", self.container, node="m1").stdout.strip()

    def in_app(self, script: str) -> str:
        """Run a script in the container, without the Engine's help."""
        script = f"export PATH=/bin:{postgres.installation()}/bin; {script}"
        command = ["nsenter", "-t", self.pid, "-m", "-n", "-p", "/bin/sh", "-c", script]
        return labs.run_on_node(self.lab, "m1", command).stdout

    def failing_clients(self) -> list[str]:
        script = "".join(f"({command}) >/dev/null && echo {name}; " for name, command in CLIENTS.items())
        return sorted(CLIENTS.keys() - self.in_app(script).split())

    def reaches_outside(self) -> bool:
        return "yes" in self.in_app(f"ping -c 1 -W 2 {self.lab.node('c1').address} && echo yes")

    def stop_engine(self) -> None:
        nodes.signal_program(self.lab, self.node, "engine", signal.SIGTERM)
        wait_until(lambda: not nodes.find_program(self.lab, self.node, "engine"), 60, "the Engine ends")

    def restart_engine(self) -> None:
        self.stop_engine()
        self.cluster.start("m1", "engine")

    def configure_engine(self, key: str, value: bool) -> None:
        file = self.lab.node_dir(self.node) / "etc/docker/daemon.json"
        file.write_text(json.dumps(json.loads(file.read_text()) | {key: value}))
        nodes.signal_program(self.lab, self.node, "engine", signal.SIGHUP)

    def problems(self) -> str:
        return " ".join(self.cluster.swarmpy("doctor", "--cluster", check=False).stdout.split())

    def alarms(self) -> int:
        return (
            nodes.log_path(self.lab, self.node, "daemon").read_text().count("reported: kind=engine-firewall")
        )

    @contextmanager
    def frozen(self, program: str) -> Iterator[None]:
        labs.freeze(self.lab, self.node, program)
        try:
            yield
        finally:
            labs.thaw(self.lab, self.node, program)


@pytest.fixture(
    scope="module",
    params=[
        pytest.param(None, id="host"),
        pytest.param(ENGINE_DIR, id="debian13", marks=pytest.mark.debian13),
    ],
)
def host(request: pytest.FixtureRequest) -> Iterator[Host]:
    lab = labs.up(f"events-{os.getpid()}", print, managers=1, workers=0, owned=True, engine_dir=request.param)
    try:
        yield Host(Cluster(lab))
    finally:
        labs.down(lab.name, print)


def test_names_resolve_while_the_engine_is_away(host: Host) -> None:
    cluster, alarms = host.cluster, host.alarms()
    assert host.failing_clients() == []
    with ThreadPoolExecutor(1) as pool:
        host.stop_engine()
        assert host.failing_clients() == []
        starting = pool.submit(cluster.start, "m1", "engine")
        while not starting.done():
            assert host.failing_clients() == []
        starting.result()
    cluster.kill("m1", "engine")
    assert host.failing_clients() == []
    cluster.kill("m1", "daemon")
    assert host.failing_clients() == []
    cluster.start("m1", "daemon")
    assert host.failing_clients() == []
    cluster.start("m1", "engine")
    assert host.failing_clients() == []
    with host.frozen("engine"):
        host.in_app("timeout 2 nslookup db")  # the query that reveals the hang
        assert host.failing_clients() == []
    assert "Address: 10" in host.in_app(f"nslookup -type=a {host.container[:12]}")  # only the Engine knows it
    assert cluster.containers("app", "m1") == host.started
    assert host.alarms() == alarms


def test_names_resolve_while_the_daemon_stalls(host: Host) -> None:
    with host.frozen("daemon"):
        assert host.failing_clients() == []


def test_flushed_firewall_is_a_problem_until_its_advice_is_followed(host: Host) -> None:
    cluster = host.cluster
    assert host.reaches_outside()
    host.configure_engine("live-restore", False)
    cluster.kill("m1", "daemon")  # it must not need to have seen the rules
    cluster.exec_on("m1", "nft", "flush", "ruleset")
    cluster.start("m1", "daemon")
    wait_until(lambda: "reload docker`; then" in host.problems(), 60, "the advice begins with live restore")
    host.configure_engine("live-restore", True)
    wait_until(lambda: "DOCKER-USER; then" in host.problems(), 60, "the advice is a restart")
    assert not host.reaches_outside()
    cluster.exec_on("m1", "sh", "-c", "iptables -N DOCKER-USER; iptables -I DOCKER-USER -s 192.0.2.1 -j DROP")
    host.restart_engine()
    wait_until(lambda: "rules are missing" not in host.problems(), 60, "the problem ends")
    assert host.reaches_outside()
    assert "192.0.2.1" in cluster.exec_on("m1", "iptables", "-S", "DOCKER-USER").stdout
    assert cluster.containers("app", "m1") == host.started


def test_reloaded_filter_table_is_a_problem_until_the_engine_restarts(host: Host) -> None:
    rules = r"*filter\n:FORWARD ACCEPT\n-A FORWARD -j REJECT\nCOMMIT\n"  # as on Oracle Cloud
    assert "rules are missing" not in host.problems()
    host.cluster.exec_on("m1", "sh", "-c", f"printf '{rules}' | iptables-restore")
    wait_until(lambda: "rules are missing" in host.problems(), 60, "the loss is reported")
    assert not host.reaches_outside()
    host.restart_engine()
    wait_until(lambda: "rules are missing" not in host.problems(), 60, "the problem ends")
    assert host.reaches_outside()
    host.cluster.exec_on("m1", "iptables", "-D", "FORWARD", "-j", "REJECT")


def test_engine_that_manages_no_firewall_is_no_problem(host: Host) -> None:
    alarms = host.alarms()
    host.cluster.exec_on("m1", "nft", "flush", "ruleset")
    wait_until(lambda: host.alarms() > alarms, 60, "the flush is reported")
    host.configure_engine("iptables", False)
    host.restart_engine()
    wait_until(lambda: "rules are missing" not in host.problems(), 60, "the problem ends")
    assert "DOCKER" not in host.cluster.exec_on("m1", "iptables", "-t", "nat", "-S").stdout
    host.configure_engine("iptables", True)
    host.restart_engine()
