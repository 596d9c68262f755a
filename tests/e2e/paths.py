"""What the lab test and the fault cases of broken overlay paths share."""

import http.client
import json
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

from swarmpy.lab import engine_client, nodes
from swarmpy.lab import lab as labs
from swarmpy.lab.processes import timeout_scale
from swarmpy.model.labels.routes import HEALTH_PATH
from tests.e2e.cluster import Cluster, wait_until

UNBLOCK = "delete table inet blocked"
BLOCK = (
    "add table inet blocked; add chain inet blocked arriving { type filter hook prerouting priority -300; }; "
    "add rule inet blocked arriving udp dport 4789 drop"
)


def is_healthy(address: str) -> bool:
    """Request a node's health path from the caller's network namespace."""
    connection = http.client.HTTPConnection(address, timeout=2 * timeout_scale())
    with closing(connection), suppress(OSError, http.client.HTTPException):
        connection.request("GET", HEALTH_PATH)
        return connection.getresponse().status == 200
    return False


@contextmanager
def floating_address(cluster: Cluster, holder: str) -> Iterator[None]:
    """Give the cluster a floating address, which begins on `holder`."""
    swarmpy, address = cluster.swarmpy, cluster.lab.floating_address
    members = cluster.managers + cluster.workers

    def has_keepalived(name: str) -> bool:
        return "keepalived" in labs.run_on_node(cluster.lab, name, ["ps", "-e"]).stdout

    def remove() -> None:
        swarmpy("address", "rm", address)
        for name in members:
            swarmpy("node", "update", "--label-rm", "entry", name, check=False)
        wait_until(lambda: not any(map(has_keepalived, members)), 60, "the address is released")

    swarmpy("node", "update", "--label-add", "entry=yes", holder)
    swarmpy("address", "add", "--constraint", "node.labels.entry==yes", address)
    try:
        for name in sorted(set(members) - {holder}):
            swarmpy("node", "update", "--label-add", "entry=yes", name)
        wait_until(lambda: all(map(has_keepalived, members)), 60, "all nodes stand by")
        yield
    finally:
        remove()


def path_problems(cluster: Cluster) -> list[str]:
    """Return the details of the problems of broken paths, as soon as there is a leader."""
    socket, summary = nodes.swarmpy_socket(cluster.lab, cluster.lab.node("m1")), {}

    def is_read() -> bool:
        with suppress(TimeoutError):
            summary.update(json.loads(engine_client.request(socket, "GET", "/swarmpy/v1/summary")[1]))
        return "problems" in summary

    wait_until(is_read, 60, "the summary is read")
    return [one["detail"] for one in summary["problems"].values() if one["kind"] == "network-path"]
