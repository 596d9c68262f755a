"""Requests to a routed site in a lab, and the set-up of its certificate authority."""

import json
from pathlib import Path

from swarmpy.lab import pebble
from swarmpy.lab.cluster import use_pebble
from tests.e2e.cluster import Cluster, wait_until

ROUTE = "shop.test,tls=off"
PROXY_FILES = "/run/swarmpy-routes"


def get(
    cluster: Cluster, node: str, path: str = "/", host: str = "shop.test", port: int = 80, seconds: int = 45
) -> str:
    """Return the body and the status of a request from the external client to a node."""
    options = ["-s", "--noproxy", "*", "-m", str(seconds), "-w", "%{http_code}", "-H", f"Host: {host}"]
    url = f"http://{cluster.lab.node(node).address}:{port}{path}"
    return cluster.exec_on("c1", "curl", *options, url, check=False, seconds=seconds).stdout


def wait_served(cluster: Cluster, *nodes: str, **request) -> None:
    for node in nodes or (*cluster.managers, *cluster.workers):
        wait_until(
            lambda node=node: get(cluster, node, **request).endswith("200"), 30, f"{node} serves the route"
        )


def has_proxy(cluster: Cluster, node: str) -> bool:
    return not cluster.exec_on(node, "test", "-e", PROXY_FILES, check=False).returncode


def proxy_workers(cluster: Cluster, node: str) -> list[str]:
    """Return the PIDs of HAProxy's workers. A reload starts a new one."""
    return cluster.exec_on(node, "sh", "-c", f"pgrep -P $(cat {PROXY_FILES}/run/pid)").stdout.split()


def curl(cluster: Cluster, *args: str) -> str:
    return cluster.exec_on("c1", "curl", "-sf", "--noproxy", "*", "-m", "20", *args, check=False).stdout


def enable_acme(cluster: Cluster, host: str = "shop.test") -> Path:
    """Use Pebble with the self-check, point `host` to w1, and return the file with the issuing root."""
    ca, address = pebble.of_lab(cluster.lab), cluster.lab.node("w1").address
    root = ca.folder / "issuing-root.pem"
    wait_until(
        lambda: root.write_text(curl(cluster, "--cacert", str(ca.ca_file), ca.root_url)), 60, "Pebble is up"
    )
    record = json.dumps({"host": host, "addresses": [address]})
    curl(cluster, "-d", record, f"http://{ca.address}:{ca.dns_management_port}/add-a")
    for manager in cluster.managers:
        cluster.exec_on(manager, "sh", "-c", f"echo {address} {host} >> /etc/hosts")
    use_pebble(cluster.lab)
    cluster.swarmpy("swarm", "update", "--acme-agree", "--acme-self-check")
    return root
