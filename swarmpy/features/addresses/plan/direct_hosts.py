"""The risk that a route's host resolves straight to nodes, and that nothing would take a dead one out."""

from collections.abc import Iterator, Mapping

from swarmpy.features.addresses.plan.public_addresses import public_addresses
from swarmpy.model.labels.routes import ANY_HOST, best_host
from swarmpy.model.network.resolution import Resolution
from swarmpy.plan.lookup.routes import cluster_routes
from swarmpy.plan.problem_types import Problem
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState

SAMPLE_LABEL = "swarmpy-doctor"
"""Takes the place of the asterisk when a wildcard host is resolved."""
FIX = (
    "point the DNS records to a floating address ('swarmpy address add IP') or to a load balancer, "
    "or let the cluster keep them ('swarmpy address add --dns NAME'); "
    "nothing is needed if your DNS provider checks the nodes' health"
)


def hosts_by_name(state: ClusterState) -> dict[str, str]:
    """Return the routes' hosts by the name to resolve. A single node has no other to send visitors to."""
    if len(state.nodes) < 2:
        return {}
    hosts = {route.host for _, route in cluster_routes(state)} - {ANY_HOST}
    return {host.replace("*", SAMPLE_LABEL): host for host in sorted(hosts)}


def direct_host_risks(state: ClusterState, answers: Mapping[str, Resolution]) -> Iterator[Problem]:
    """Yield a warning for each set of nodes that hosts resolve to, and a note for hosts without an answer."""
    owners = _nodes_by_address(state)
    managed = {one.name for one in state.addresses if one.dns is not None and not one.suspended}
    hosts_by_nodes: dict[frozenset[str], list[str]] = {}
    unanswered: list[str] = []
    for name, host in hosts_by_name(state).items():
        answer = answers.get(name)
        if answer is None:
            unanswered.append(host)
            continue
        nodes = frozenset(owners[address] for address in answer.addresses if address in owners)
        if nodes and not best_host(answer.canonical, managed):
            hosts_by_nodes.setdefault(nodes, []).append(host)
    for nodes, hosts in hosts_by_nodes.items():
        yield Problem(
            kind="route-dns",
            subject=hosts[0],
            name=listed(hosts),
            severity="warning",
            label="Visitors would be sent to a dead node",
            detail=f"DNS points straight to {listed(nodes)}, and nothing takes a dead node's address out; "
            "clients can wait minutes before they try another",
            fix=FIX,
            link="routes",
        )
    if unanswered:
        yield Problem(
            kind="route-dns",
            subject="unanswered",
            name=listed(unanswered),
            severity="note",
            label="DNS records not checked",
            detail="this manager's name servers gave no answer",
            fix="check /etc/resolv.conf on this manager, or ask another",
            link="routes",
        )


def _nodes_by_address(state: ClusterState) -> dict[str, str]:
    """Return the nodes' hostnames by each address that is lost with its node, as a floating one is not."""
    floating = {one.name for one in state.addresses if one.floating is not None}
    owners: dict[str, str] = {}
    for node in state.nodes:
        on_interfaces = (one.address for one in node.host_usage.addresses)
        for address in {node.status.address, *on_interfaces, *public_addresses(node)} - floating:
            owners[address] = node.hostname
    return owners
