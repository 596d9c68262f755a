"""Monitors a lab: scrapes its nodes' metrics, and receives its notifications."""

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.client.unixhttp import UnixHTTPConnection
from swarmpy.lab import nodes
from swarmpy.lab.layout import CLIENT
from tests.e2e.cluster import Cluster
from tests.webhook import Webhook


def webhook(cluster: Cluster) -> Webhook:
    client = cluster.lab.node(CLIENT)
    return run_in_netns(
        f"/proc/{nodes.require_running(cluster.lab, client).pid}/ns/net", Webhook, client.address
    )


def scrape(cluster: Cluster, node: str) -> str:
    connection = UnixHTTPConnection(str(nodes.swarmpy_socket(cluster.lab, cluster.lab.node(node))), 30, "lab")
    try:
        connection.request("GET", "/metrics")
        return connection.getresponse().read().decode()
    finally:
        connection.close()


def scrape_all(cluster: Cluster) -> str:
    return "".join(scrape(cluster, node) for node in cluster.managers + cluster.workers)
