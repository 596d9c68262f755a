"""Reads and waits for the WireGuard paths between a lab's nodes."""

import json

from tests.e2e.cluster import Cluster, wait_until


def paths(cluster: Cluster) -> dict[str, dict[str, str]]:
    rows = map(json.loads, cluster.swarmpy("net", "peers", "--format", "json").stdout.splitlines())
    return {f"{row['Node']}-{row['Peer']}": row for row in rows}


def wait_for_paths(cluster: Cluster, **others: str) -> dict[str, dict[str, str]]:
    """Wait until all pairs are direct, except `others` (w1_w2="relayed"), and return the rows."""
    rows: dict[str, dict[str, str]] = {}

    def settled() -> bool:
        rows.clear()
        rows.update(paths(cluster))
        wanted = {pair: others.get(pair.replace("-", "_"), "direct") for pair in rows}
        return all(
            row["Path"] == wanted[pair] and (row["MTU"] or row["Path"] == "down")
            for pair, row in rows.items()
        )

    wait_until(settled, 60, f"the paths are direct, except {others}")
    return rows
