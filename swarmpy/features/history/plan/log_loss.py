"""Which kept logs would be lost with a node, and the warnings that say so."""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

from msgspec.structs import replace

from swarmpy.features.history.plan.log_warnings import format_time
from swarmpy.model.lifecycle import Availability, Role
from swarmpy.model.objects import Node
from swarmpy.model.streams.kept_logs import Copied, Holding
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.state.cluster_state import ClusterState

Inventory = Mapping[int, Sequence[Holding]]
"""For each hour, what a node keeps of each node's lines."""


def is_expected_to_stay(node: Node | None) -> bool:
    """Return whether the node is expected to stay in the cluster: it is reachable, and not drained.

    A node that is about to leave is usually drained first.
    """
    return node is not None and is_reachable(node) and node.view.availability != Availability.DRAIN.api_name


def keeps_copies(node: Node | None) -> bool:
    """Return whether the log copies on this node can be relied on: it is a manager that is expected to stay.

    Searches ignore the copies on a worker.
    """
    return node is not None and is_expected_to_stay(node) and node.view.role == Role.MANAGER.api_name


def by_node(holdings: Iterable[Holding]) -> list[Holding]:
    """Add up the holdings of each node."""
    groups: dict[str, list[Holding]] = {}
    for holding in holdings:
        groups.setdefault(holding.node, []).append(holding)
    return sorted(map(_total, groups.values()), key=lambda total: total.node_name)


def _total(holdings: list[Holding]) -> Holding:
    return replace(
        holdings[0],
        lines=sum(one.lines for one in holdings),
        first=min(one.first for one in holdings),
        last=max(one.last for one in holdings),
        services=frozenset(name for one in holdings for name in one.services),
        has_requests=any(one.has_requests for one in holdings),
    )


def without_copied(inventory: Inventory, node_id: str, replies: Iterable[Copied]) -> list[Holding]:
    """Return what a node keeps, per source node, without its own lines that managers have copies of.

    `replies` has each manager's count of those copies. The counts can be added up, because each line is
    copied to only one manager.
    """
    copied = Counter[tuple[str, int]]()
    for reply in replies:
        copied.update({(node_id, hour): lines for hour, lines in reply.hours})
    return by_node(
        replace(holding, lines=holding.lines - copied[holding.node, hour])
        for hour, holdings in inventory.items()
        for holding in holdings
        if holding.lines > copied[holding.node, hour]
    )


def at_risk_in_drain(state: ClusterState, node_id: str, holdings: Iterable[Holding]) -> list[Holding]:
    """Return the holdings to warn about when the node is drained.

    Copies of another node's lines are left out if that node is expected to stay. Most drains are for
    maintenance, and that node still has the originals.
    """
    return [
        one for one in holdings if one.node == node_id or not is_expected_to_stay(state.nodes.get(one.node))
    ]


def warnings(node_id: str, subject: str, holdings: Sequence[Holding]) -> Iterator[str]:
    """Yield what would be lost with the node that `subject` names, and how to save it."""
    for holding in holdings:
        lines = "1 log line" if holding.lines == 1 else f"{holding.lines:,} log lines"
        sources = sorted(holding.services)
        if holding.has_requests:
            sources.append("requests to routes")
        what = f"({', '.join(sources)}; {format_time(holding.first)} to {format_time(holding.last)})"
        if holding.node == node_id:
            yield (
                f"when {subject} leaves or is removed, the history loses {lines} {what}, because no "
                "remaining manager reports a copy"
            )
        else:
            yield (
                f"only {subject} has a copy of {lines} of node {holding.node_name} {what}: once it is no "
                f"manager, the history has them only while {holding.node_name} is in the cluster"
            )
    commands = []
    if any(holding.services for holding in holdings):
        commands.append("'swarmpy service logs -t --since 7d SERVICE >SERVICE.log 2>&1'")
    if any(holding.has_requests for holding in holdings):
        commands.append("'swarmpy route logs --since 7d >requests.log'")
    if commands:
        yield f"to save them first, run {' and '.join(commands)} on a manager"


def down_node_warning(node: Node, copied_services: Collection[str]) -> str:
    """Return the warning for a node that is down, and so cannot be asked which logs only it has."""
    return (
        f"node {node.hostname} is down, so only the managers' copies of its log history remain (services: "
        f"{', '.join(sorted(copied_services)) or 'none'}). If it has not left or been removed yet, start it "
        "to save the rest with 'swarmpy service logs --since 7d SERVICE'"
    )
