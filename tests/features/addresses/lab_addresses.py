"""Finds the nodes of a lab that hold a floating address."""

from swarmpy.lab import lab as labs
from tests.e2e.cluster import Cluster


def holders(cluster: Cluster, address: str, names: list[str]) -> list[str]:
    show = ["ip", "-o", "address", "show", "to", address]
    return [name for name in names if labs.run_on_node(cluster.lab, name, show).stdout]
