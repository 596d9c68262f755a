"""What the cluster's DNS names mean for a reboot. The leader withdraws a node when one is announced."""

from collections.abc import Iterator, Sequence

from swarmpy.features.maintenance.plan.cluster import Json
from swarmpy.model.syntax.timestamps import parse_timestamp


def _records(addresses: Sequence[Json], node_id: str) -> Iterator[tuple[Json, Json]]:
    """Yield each maintained name with each record by which it leads to the node, or lately did."""
    for name in addresses:
        if name["type"] == "dns" and name["status"] != "suspended":
            for record in name["records"]:
                if record["node_id"] == node_id and record["owned"]:
                    yield name, record


def outages(addresses: Sequence[Json], node_id: str) -> dict[str, str]:
    """Return, by name, why the node cannot be withdrawn from it."""
    found = {}
    for name, record in _records(addresses, node_id):
        if record["cached_until"]:
            continue
        if not record["replaceable"]:
            found[name["address"]] = f"no other node can take the place of {record['address']}"
        elif name["error"]:
            found[name["address"]] = name["error"]
    return found


def published(addresses: Sequence[Json], node_id: str) -> set[str]:
    """Return the names that still lead to the node."""
    return {name["address"] for name, record in _records(addresses, node_id) if not record["cached_until"]}


def cached_until(addresses: Sequence[Json], node_id: str) -> int:
    """Return when resolvers will have dropped the node's withdrawn records (cluster time, ns), or 0."""
    times = (record["cached_until"] for _, record in _records(addresses, node_id))
    return max(map(parse_timestamp, filter(None, times)), default=0)
