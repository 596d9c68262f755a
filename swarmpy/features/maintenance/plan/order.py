"""Which node is next, whether the quorum can spare it, and when the cluster has recovered."""

from collections.abc import Collection, Iterable

from swarmpy.features.maintenance.plan.cluster import Cluster, Node

_RANKS = {"": 0, "unreachable": 1, "reachable": 2, "leader": 3}


class Refusal(Exception):
    """The command must not go on. The message says why, and what to do."""


def in_order(nodes: Iterable[Node], last: str = "") -> list[Node]:
    """Return unfinished nodes, workers, followers and the leader. The node with the ID `last` ends it."""
    return sorted(
        nodes,
        key=lambda node: (
            node.id == last,
            not (node.fault or (node.reboot and node.reboot.restore)),
            _RANKS[node.manager],
            node.name,
        ),
    )


def quorum_outage(cluster: Cluster, node: Node, repaired: Collection[str] = ()) -> str:
    """Return the outage that restarting the node is, if there are too few managers to avoid it, or "".

    `repaired` has the IDs of nodes that will be back by then. Raises Refusal if the quorum could be kept.
    """
    managers = cluster.managers
    missing = [item for item in managers if item.manager == "unreachable" and item.id not in repaired]
    left = len(managers) - len({node.id, *(item.id for item in missing)})
    if node.manager in ("", "unreachable") or left > len(managers) // 2:
        return ""
    if missing:
        raise Refusal(
            f"the cluster would lose its quorum without {node.name}, because it cannot reach "
            f"{', '.join(sorted(item.name for item in missing))}. Bring that back or demote it first"
        )
    count = "the only manager" if len(managers) == 1 else "one of only two managers"
    return f"the cluster's API: {node.name} is {count}. Tasks keep running, but none is replaced"


def shortfalls(before: Cluster, after: Cluster) -> list[str]:
    """Describe the services that are less healthy than before. One that was scaled down is not."""
    return [
        f"service {service.name} runs {service.running} of {service.total} tasks"
        for key, service in after.services.items()
        if (old := before.services.get(key)) and service.running < min(old.running, service.total)
    ]
