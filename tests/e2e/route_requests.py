"""Requests to a routed site in a lab."""

from __future__ import annotations

from tests.e2e.cluster import Cluster, wait_until

ROUTE = "shop.test,tls=off"


def get(cluster: Cluster, node: str, path: str = "/", host: str = "shop.test", port: int = 80) -> str:
    """Return the body and the status of a request from the external client to a node."""
    options = ["-s", "--noproxy", "*", "-m", "60", "-w", "%{http_code}", "-H", f"Host: {host}"]
    url = f"http://{cluster.lab.node(node).address}:{port}{path}"
    return cluster.exec_on("c1", "curl", *options, url, check=False).stdout


def wait_served(cluster: Cluster, *nodes: str, **request) -> None:
    for node in nodes or (*cluster.managers, *cluster.workers):
        wait_until(
            lambda node=node: get(cluster, node, **request).endswith("200"), 30, f"{node} serves the route"
        )


def has_proxy(cluster: Cluster, node: str) -> bool:
    return not cluster.exec_on(node, "test", "-e", "/run/swarmpy-routes", check=False).returncode
