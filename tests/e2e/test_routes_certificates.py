"""Certificates on real nodes, from the lab's Pebble."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from swarmpy.lab import nodes
from swarmpy.lab.processes import nsenter_command
from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.e2e.route_requests import curl, enable_acme, has_proxy

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(400)]

RENEWED = "renewed.test"
"""A name of its own, because a reused cluster keeps the certificates of earlier tests."""
LOAD = """
import http.client, json, socket, ssl, sys, threading, time
root, host, *addresses = sys.argv[1:]
context, stop = ssl.create_default_context(cafile=root), threading.Event()
result = {"requests": 0, "failures": [], "serials": {address: [] for address in addresses}}

def send(address, per_connection):
    while not stop.is_set():
        client = http.client.HTTPConnection(host)
        try:
            plain = socket.create_connection((address, 443), 30)
            client.sock = context.wrap_socket(plain, server_hostname=host)
            if (serial := client.sock.getpeercert()["serialNumber"]) not in result["serials"][address]:
                result["serials"][address].append(serial)
            for _ in range(per_connection):
                client.request("GET", "/")
                reply = client.getresponse()
                assert reply.read() and reply.status == 200, reply.status
                result["requests"] += 1
                if reply.will_close or stop.wait(0.1):
                    break
        except Exception as error:
            result["failures"].append(f"{address}: {error!r}")
            time.sleep(0.1)
        client.close()

threads = [threading.Thread(target=send, args=(one, count)) for one in addresses for count in (1, 50)]
for thread in threads:
    thread.start()
sys.stdin.read()
stop.set()
for thread in threads:
    thread.join()
print(json.dumps(result))
"""
"""Requests to each address, over new and kept connections and without retries, until stdin is closed."""


def served_serial(cluster: Cluster, node: str, root: Path, host: str = "shop.test") -> str:
    """Return the serial number of the certificate that curl verified for a page, or ""."""
    resolve = f"{host}:443:{cluster.lab.node(node).address}"
    output = curl(cluster, "--cacert", str(root), "--resolve", resolve, "-w", "%{certs}", f"https://{host}/")
    return output.partition("Serial Number:")[2].split()[0] if output.startswith("version=") else ""


def wait_served(cluster: Cluster, root: Path, host: str = "shop.test") -> None:
    for node in (*cluster.managers, *cluster.workers):
        wait_until(lambda on=node: served_serial(cluster, on, root, host), 90, f"{node} serves {host}")


def pebble_log(cluster: Cluster) -> str:
    return nodes.log_path(cluster.lab, cluster.lab.node("r1"), "pebble").read_text()


def test_every_node_serves_acme_and_internal_certificates(cluster: Cluster) -> None:
    root = enable_acme(cluster)
    cluster.create("shop", "--route", "shop.test", "--route", "*.private.test,tls=internal", image=WEB_1)
    wait_served(cluster, root)
    assert pebble_log(cluster).count("Added order") == 1
    internal = root.with_name("internal-root.pem")
    internal.write_text(cluster.swarmpy("swarm", "ca", "--internal", node="m2").stdout)
    wait_served(cluster, internal, "a.private.test")
    listed = cluster.swarmpy(
        "route", "ls", "--format", "{{.URL}} {{.Service}} {{.Tasks}} {{.Certificate}}"
    ).stdout
    assert listed == "https://*.private.test shop 1/1 valid\nhttps://shop.test shop 1/1 valid\n"
    logged = cluster.swarmpy(
        "route", "logs", "--format", "{{.Node}} {{.Status}}", "https://a.private.test"
    ).stdout
    assert set(logged.splitlines()) == {f"{node} 200" for node in (*cluster.managers, *cluster.workers)}
    assert (
        cluster.exec_on("w1", "grep", "-rq", "PRIVATE KEY", "/var/lib/swarmpy", check=False).returncode == 1
    )
    cluster.swarmpy("swarm", "update", "--acme-agree=false")
    cluster.swarmpy("service", "rm", "shop")
    wait_until(lambda: not has_proxy(cluster, "w1"), 30, "the keys are gone with the proxy")


@pytest.mark.destructive
@pytest.mark.timeout(600)
def test_the_leader_dies_during_a_renewal_under_load(cluster: Cluster) -> None:
    nodes.start_pebble(cluster.lab, cluster.lab.node("r1"), lifetime=240)
    root = enable_acme(cluster, RENEWED)
    cluster.create("shop", "--route", RENEWED, "--replicas", "2", "--constraint", "node.role==worker")
    cluster.wait_running("shop", 2, seconds=90)
    wait_served(cluster, root, RENEWED)
    leader, first = cluster.leader(), served_serial(cluster, "w1", root, RENEWED)
    others = [name for name in (*cluster.managers, *cluster.workers) if name != leader]
    addresses = [cluster.lab.node(name).address for name in others]
    client = nodes.require_running(cluster.lab, cluster.lab.node("c1"))
    command = nsenter_command(client, [sys.executable, "-c", LOAD, str(root), RENEWED, *addresses])
    issued, reads = (pebble_log(cluster).count(text) for text in ("Issued certificate", "POST /my-order/"))
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as load:
        wait_until(lambda: pebble_log(cluster).count("POST /my-order/") > reads, 180, "the renewal begins")
        cluster.kill(leader, "node")
        for node in others:
            wait_until(
                lambda on=node: served_serial(cluster, on, root, RENEWED) not in ("", first),
                110,  # the new leader may wait a minute for a validation
                f"{node} renews",
            )
        result = json.loads(load.communicate()[0])
    assert result["failures"] == []
    assert result["requests"] > 100
    assert pebble_log(cluster).count("Issued certificate") == issued + 1
