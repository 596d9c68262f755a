"""A cluster of the previous release is upgraded by one command and rebooted by one, over real ssh and under HTTPS load."""

import json
import os
import subprocess
import sys
from contextlib import closing, contextmanager

import pytest

from swarmpy import __version__
from swarmpy.features.maintenance.cli.api import Api
from swarmpy.features.maintenance.cli.lock import locked
from swarmpy.host.versions import PREVIOUS_RELEASE
from swarmpy.lab import lab as labs
from tests.e2e.cluster import wait_until
from tests.e2e.route_requests import curl
from tests.features.maintenance.lab_upgrades import NEVER_READY, broken_package, node, versions
from tests.features.maintenance.machines import Machines
from tests.upgrade import release

pytestmark = [pytest.mark.lab, pytest.mark.ssh, pytest.mark.full, pytest.mark.timeout(1200)]
CLIENT = """
import http.client, json, socket, ssl, sys, threading
context, stop, result = ssl._create_unverified_context(), threading.Event(), {"ok": 0, "failed": []}
def get(address, path):
    connection = http.client.HTTPConnection("shop.test")
    try:
        plain = socket.create_connection((address, 443), 10)
        connection.sock = context.wrap_socket(plain, server_hostname="shop.test")
        connection.request("GET", path)
        return connection.getresponse().status
    except (OSError, http.client.HTTPException) as error:
        return repr(error)
    finally:
        connection.close()
def browse(address):
    while not stop.wait(0.2):
        if sys.argv[1] != "check" or get(address, "/.well-known/swarmpy/health") == 200:
            if (status := get(address, "/")) == 200:
                result["ok"] += 1
            else:
                result["failed"].append([address, status])
threads = [threading.Thread(target=browse, args=(address,)) for address in sys.argv[2:]]
[thread.start() for thread in threads]
sys.stdin.read()
stop.set()
[thread.join() for thread in threads]
print(json.dumps(result))
"""
"""Requests through every node. With `check`, like a load balancer, only while its health path agrees."""


@pytest.fixture
def machines(request, tmp_path, monkeypatch):
    size = getattr(request, "param", {"managers": 3, "workers": 1})
    lab = labs.up(f"maintain-{os.getpid()}", print, **size, with_cluster=False, owned=True)
    try:
        old = release.check_out(lab.folder / "release", PREVIOUS_RELEASE)
        with closing(Machines(release.form(lab, old), tmp_path, old)) as made:
            monkeypatch.setenv("PATH", made.ssh.path)
            yield made
    finally:
        labs.down(lab.name, print)


@contextmanager
def no_failed_request(cluster, mode):
    addresses = [node.address for node in cluster.lab.members]
    command = labs.node_command(cluster.lab, cluster.lab.node("c1"), [sys.executable, "-c", CLIENT, mode])
    with subprocess.Popen([*command, *addresses], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as client:
        yield
        result = json.loads(client.communicate()[0])
    print(result)
    assert (result["failed"], result["ok"] > 50) == ([], True)


def test_upgrade_and_reboot_under_load(machines, tmp_path):
    cluster = machines.cluster
    cluster.swarmpy("swarm", "update", "--dispatcher-heartbeat", "60s", "--autolock=true")
    cluster.create(
        "shop", "--replicas", "2", "--route", "shop.test,tls=internal", "--stop-grace-period", "1s"
    )
    data = ("--mount", "source=data,target=/data", "--stop-grace-period", "1s")
    cluster.create("db", *data, "--volume-affinity", "preferred")
    [db] = cluster.wait_running("db", 1)
    cluster.wait_running("shop", 2)
    cluster.swarmpy("exec", "db", "sh", "-c", "echo row >/data/table")
    for member in cluster.lab.members:
        words = ("-k", "--resolve", f"shop.test:443:{member.address}", "https://shop.test/")
        wait_until(lambda words=words: curl(cluster, *words), 60, "the route is served")

    def containers():
        return {(on, one): cluster.containers(one, on) for on in cluster.nodes() for one in ("shop", "db")}

    before = containers()
    site = broken_package(tmp_path, "daemon.py", "import sys\nif 'daemon' in sys.argv: sys.exit('broken')")
    with no_failed_request(cluster, "all"):
        code, output = node(cluster, "upgrade", "w1", site=site)
        assert (code, "returned to its previous version" in output) == (1, True)
        assert versions(cluster) == {(PREVIOUS_RELEASE, "Ready", "Active")}
        leader = cluster.leader()
        machines.events.clear()
        code, output = node(cluster, "upgrade", "--all")
        assert (code, "To keep the old value" in output) == (0, False)
    assert (machines.events[0], machines.events[-1]) == ("restart w1", f"restart {leader}")
    assert versions(cluster) == {(__version__, "Ready", "Active")}
    assert containers() == before

    code, output = node(cluster, "reboot", "--all")
    assert (code, "--allow-downtime" in output, "service shop" in output) == (1, True, False)
    assert f"service db, with {db['Node']}" in output
    machines.events.clear()
    fails_once = f"[ $(uname -n) = w1 ] || [ -e {tmp_path}/failed ] || ! touch {tmp_path}/failed"
    with no_failed_request(cluster, "check"):
        code, output = node(cluster, "reboot", "--all", "--allow-downtime", "--run", fails_once)
        assert (code, "failed before its reboot" in output, machines.events) == (1, True, ["reboot w1"])
        assert node(cluster, "reboot", "--all", "--allow-downtime", "--run", fails_once)[0] == 0
    assert sorted(machines.events) == ["reboot m1", "reboot m2", "reboot m3", "reboot w1"]
    assert versions(cluster) == {(__version__, "Ready", "Active")}
    assert [task["Node"] for task in cluster.tasks("db")] == [db["Node"]]
    assert cluster.swarmpy("exec", "db", "cat", "/data/table").stdout == "row\n"
    assert "No node needs a reboot" in node(cluster, "reboot", "--all", "--if-required")[1]
    assert cluster.swarmpy("config", "ls", "-q").stdout == ""


@pytest.mark.parametrize("machines", [{"managers": 1, "workers": 2}], indirect=True)
def test_a_cluster_with_one_manager(machines, tmp_path):
    cluster = machines.cluster
    cluster.swarmpy("swarm", "update", "--dispatcher-heartbeat", "20s")
    data = ("--mount", "source=data,target=/data", "--constraint", "node.role==worker")
    cluster.create("db", *data, "--stop-grace-period", "1s")
    [db] = cluster.wait_running("db", 1)
    cluster.swarmpy("exec", "db", "sh", "-c", "echo row >/data/table")

    containers = cluster.containers("db", db["Node"])
    site = broken_package(tmp_path, "agent/agent.py", NEVER_READY)
    code, output = node(cluster, "upgrade", db["Node"], site=site)
    assert (code, "did not become Ready" in output, f"is back on {PREVIOUS_RELEASE}" in output) == (
        1,
        True,
        True,
    )
    assert cluster.containers("db", db["Node"]) == containers

    code, output = node(cluster, "reboot", "--plan", "m1")
    assert (code, "m1 is the only manager" in output) == (0, True)
    with locked(Api(cluster.socket("m1", "SWARMPY_HOST")), "a test"):
        code, output = node(cluster, "upgrade", "--all", "--allow-downtime")
    assert (code, "another command is running: a test" in output) == (1, True)

    machines.events.clear()
    assert node(cluster, "reboot", "--allow-downtime", "--all")[0] == 0
    assert machines.events == ["reboot w1", "reboot w2", "reboot m1"]
    assert [task["Node"] for task in cluster.tasks("db")] == [db["Node"]]
    assert node(cluster, "reboot", "--allow-downtime", "--move-volumes", db["Node"])[0] == 0
    assert cluster.wait_running("db", 1)[0]["Node"] != db["Node"]

    own = [sys.executable, "-m", "swarmpy", "node", "reboot", "--allow-downtime", "m1"]
    done = labs.run_on_node(cluster.lab, "m1", own, timeout=120)
    assert "This command runs on m1" in done.stdout, done.stderr
    wait_until(lambda: machines.events[-1] == "reboot m1" and machines.is_idle(), 120, "m1 has rebooted")
    wait_until(
        lambda: versions(cluster) == {(PREVIOUS_RELEASE, "Ready", "Active")}, 60, "it needs nobody to finish"
    )
    assert "has rebooted; return it to service" in node(cluster, "reboot", "--allow-downtime", "m1")[1]
    assert cluster.swarmpy("exec", "db", "cat", "/data/table").stdout == "row\n"
