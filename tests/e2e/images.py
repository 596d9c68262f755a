"""Inspects the images in a lab: those that the cluster lists, and those that a node stores, loads and runs."""

import json
import os
from pathlib import Path

from swarmpy.lab import nodes
from tests.e2e.cluster import Cluster


def listed(cluster: Cluster, via: str = "m1") -> dict[str, dict[str, str]]:
    rows = cluster.swarmpy("image", "ls", "--no-trunc", "--format", "json", node=via).stdout.splitlines()
    return {row["ID"]: row for row in map(json.loads, rows)}


def loaded(cluster: Cluster, node: str) -> set[str]:
    args = ["images", "--no-trunc", "--format", "{{.ID}}", "swarmpy.invalid/pushed"]
    return set(cluster.engine(*args, node=node).stdout.split())


def state_dir(cluster: Cluster, node: str) -> Path:
    return cluster.lab.node_dir(cluster.lab.node(node)) / "swarmpy"


def stored(cluster: Cluster, node: str) -> list[Path]:
    return [
        Path(top, name) for top, _, names in os.walk(state_dir(cluster, node) / "images") for name in names
    ]


def log(cluster: Cluster, node: str) -> str:
    return nodes.log_path(cluster.lab, cluster.lab.node(node), "daemon").read_text(errors="replace")


def read_file(cluster: Cluster, service: str, node: str, path: str = "/version") -> str:
    (container,) = cluster.container_ids(service, node)
    return cluster.engine("exec", container, "cat", path, node=node).stdout
