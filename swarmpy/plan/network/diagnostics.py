"""The doctor's judgement: what the nodes report of a network, against what the leader's tables say.

What belongs here: whom a node tries to reach through a network, and the findings, as sentences that say node,
network, what, and what would help. What does not: asking the nodes (manager/diagnostics), looking (agent/network/diagnostics).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property

from swarmpy.model.dataplane import L2Endpoint
from swarmpy.model.diagnostics import Finding, NodeReport, UnderlayPath
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.network_tables import NetworkTable, digest
from swarmpy.plan.admission.node import MESSAGE_LEFT
from swarmpy.plan.agent.network.probes import PORT, mtu_error_message
from swarmpy.plan.allocator import ports as published
from swarmpy.plan.network import tables
from swarmpy.state.snapshot import ClusterState

PROBLEM, NOTE, REPAIRED = "problem", "note", "mended"

RESTART_HINT = (
    "the agent mends this by itself; if it stays, restart the daemon on that node and look at its log"
)


def probe_targets(table: NetworkTable, node_id: str) -> tuple[L2Endpoint | None, dict[str, L2Endpoint]]:
    """In whose name the node tries the network, and one station on each other node, by node id."""
    result = _probe_targets(table)
    return result.pop(node_id, None), result


def _probe_targets(table: NetworkTable) -> dict[str, L2Endpoint]:
    """Who surely answers, by node id. IPv4 only: every network has it."""
    if table.ingress:
        return {
            node.id: L2Endpoint(node.mac, _first_ipv4(node.addresses))
            for node in table.nodes
            if _first_ipv4(node.addresses)
        }
    result: dict[str, L2Endpoint] = {}
    for endpoint in table.endpoints:
        if endpoint.serving and _first_ipv4(endpoint.addresses):
            result.setdefault(endpoint.node_id, L2Endpoint(endpoint.mac, _first_ipv4(endpoint.addresses)))
    return result


def _first_ipv4(addresses: Iterable[str]) -> str:
    return next((address for address in addresses if ":" not in address), "")


@dataclass(frozen=True)
class DiagnosticInput:
    """All that the doctor knows. `before` and `after`: the world when he asked and when all had answered;
    `asked`: ids of the networks; `reports` by node id; `silent`: nodes that were asked and did not answer."""

    before: ClusterState
    after: ClusterState
    network_ids: tuple[str, ...]
    reports: Mapping[str, NodeReport]
    unresponsive: Collection[str]

    @cached_property
    def leader_tables(self) -> dict[str, list[NetworkTable]]:
        """By network id: before and after, as far as the network was there."""
        states = (self.before, self.after)
        return {
            key: [tables.build_table(state, state.networks[key]) for state in states if key in state.networks]
            for key in self.network_ids
        }


def nodes_to_query(state: ClusterState, networks: Collection[str], *, all_nodes: bool) -> tuple[str, ...]:
    """The nodes to ask: those that carry one of the networks, or all."""
    return tuple(
        node.id for node in state.nodes if all_nodes or tables.node_networks(state, node.id) & set(networks)
    )


def diagnose(data: DiagnosticInput) -> tuple[Finding, ...]:
    """What there is to say, problems first."""
    checks = (
        _check_unresponsive,
        _check_stale_tables,
        _check_reported,
        _check_reachability,
        _check_unprobed,
        _check_shadowed_ports,
        _check_link_mtu,
    )
    result = {finding for check in checks for finding in check(data)}
    order = {PROBLEM: 0, NOTE: 1, REPAIRED: 2}
    return tuple(sorted(result, key=lambda item: (order[item.kind], item)))


class _DisplayNames:
    """Ids and addresses as people know them."""

    def __init__(self, state: ClusterState) -> None:
        self._state = state
        self._by_vtep = {node.vtep: node.id for node in state.nodes if node.vtep}

    def node(self, node_id: str) -> str:
        node = self._state.nodes.get(node_id)
        return node.description.hostname or node_id if node is not None else node_id

    def peer(self, address: str) -> str:
        node_id = self._by_vtep.get(address)
        return self.node(node_id) if node_id else address

    def network(self, network_id: str) -> str:
        network = self._state.networks.get(network_id)
        return network.name if network is not None else network_id


def _check_unresponsive(data: DiagnosticInput) -> Iterable[Finding]:
    names = _DisplayNames(data.after)
    for node_id in data.unresponsive:
        node = data.after.nodes.get(node_id)
        if node is None:
            continue
        address = node.vtep
        also_lost_by = sorted(
            names.node(key) for key, one in data.reports.items() if address in one.unreachable
        )
        detail = f"; nor do {', '.join(also_lost_by)} hear it" if also_lost_by else ""
        down = node.status.state is NodeState.DOWN
        if node.status.message == MESSAGE_LEFT:
            yield Finding(NOTE, names.node(node_id), "", "it left the cluster",
                          f"forget it: swarmpy node rm {names.node(node_id)}")  # fmt: skip
            continue
        yield Finding(
            NOTE if down else PROBLEM, names.node(node_id), "",
            f"it did not answer (the leader knows it as {node.status.state.api_name}){detail}",
            "see that the machine runs, that its swarmpy daemon does, and that it reaches the managers at "
            "TCP port 2377",
        )  # fmt: skip


def _check_unprobed(data: DiagnosticInput) -> Iterable[Finding]:
    """Nodes that share a network with others and have no station on it: that no trial failed says nothing."""
    names = _DisplayNames(data.after)
    for network_id in data.network_ids:
        members = {key for key, report in data.reports.items() if network_id in report.digests}
        for table in data.leader_tables[network_id] if len(members) > 1 else ():
            for node_id in members - _probe_targets(table).keys():
                missing = "an address" if table.ingress else "a task that gets traffic"
                yield Finding(
                    NOTE, names.node(node_id), table.name,
                    f"the ways to and from it through the network were not tried: it lacks {missing} there",
                    "ask again when it has one",
                )  # fmt: skip


def _check_stale_tables(data: DiagnosticInput) -> Iterable[Finding]:
    """Nodes whose tables are not the leader's."""
    names, states = _DisplayNames(data.after), (data.before, data.after)
    node_networks = {
        node_id: [tables.node_networks(state, node_id) for state in states] for node_id in data.reports
    }
    for network_id in data.network_ids:
        digests = [digest(item) for item in data.leader_tables[network_id]]
        for node_id, report in sorted(data.reports.items()):
            expected = [network_id in networks for networks in node_networks[node_id]]
            held_digest = report.digests.get(network_id, "")
            if held_digest in digests or (not held_digest and not all(expected)):
                continue
            changing = len(set(digests)) != 1 or expected[0] != expected[1]
            detail = (
                f"its table is {held_digest}, the leader's {digests[-1]}"
                if held_digest
                else "it has no table of it"
            )
            if not digests:
                detail = "it still has a table of it, though the network is gone"
            yield Finding(
                NOTE if changing else PROBLEM, names.node(node_id), names.network(network_id),
                f"{detail}; the network was changing just now" if changing else detail,
                "ask again" if changing else RESTART_HINT,
            )  # fmt: skip


def _check_reported(data: DiagnosticInput) -> Iterable[Finding]:
    names = _DisplayNames(data.after)
    for node_id, report in sorted(data.reports.items()):
        node = names.node(node_id)
        seen: set[tuple[str, str]] = set()
        for problem in report.problems:
            if not problem.network_id or problem.network_id in data.network_ids:
                network = names.network(problem.network_id) if problem.network_id else ""
                yield Finding(PROBLEM, node, network, problem.what, problem.help or RESTART_HINT)
        for repair in report.repairs:
            key = (repair.network_id, repair.what)
            if key not in seen and (not repair.network_id or repair.network_id in data.network_ids):
                seen.add(key)  # newest first: how often it was mended before is in the node's log
                network = names.network(repair.network_id) if repair.network_id else ""
                yield Finding(
                    REPAIRED, node, network, f"{repair.what}; mended {repair.ago:.0f} s ago",
                    "find out what changes it: another program that writes nft rules or links?",
                )  # fmt: skip
        for address in set(report.unreachable) - _down_vteps(data):
            yield Finding(
                PROBLEM, node, "",
                f"it does not hear {names.peer(address)} any more: tasks there get no traffic from here",
                f"see that both machines run, and that UDP port {PORT} passes between them",
            )  # fmt: skip


def _down_vteps(data: DiagnosticInput) -> set[str]:
    """Addresses of nodes that are down: everybody knows, and they are told of once."""
    return {node.vtep for node in data.after.nodes if node.status.state is NodeState.DOWN}


def _check_shadowed_ports(data: DiagnosticInput) -> Iterable[Finding]:
    """Published ports that are not published where a node needs them itself."""
    ingress = data.after.ingress_network()
    if ingress is None or ingress.id not in data.network_ids:
        return
    for service, port, owner in published.shadowed_ports(data.after):
        yield Finding(
            PROBLEM, "all nodes", ingress.name,
            f"port {port.published_port}/{port.protocol} of service {service.name} is published on no "
            f"node where {owner} of this cluster use it",
            "publish the service at another port",
        )  # fmt: skip


def _check_link_mtu(data: DiagnosticInput) -> Iterable[Finding]:
    """Nodes whose links are narrower than networks take into account."""
    for node_id in data.reports:
        node = data.after.nodes.get(node_id)
        if node is not None and 0 < node.description.mtu < tables.MIN_IPV6_MTU:
            yield Finding(
                PROBLEM, node.hostname, "",
                f"it says that its link takes packets of {node.description.mtu} bytes at most: no network "
                "goes by that",
                f"raise the link's MTU to {tables.MIN_IPV6_MTU} or more, or make networks with a smaller "
                "com.docker.network.driver.mtu",
            )  # fmt: skip


def _check_reachability(data: DiagnosticInput) -> Iterable[Finding]:
    names = _DisplayNames(data.after)
    unresponsive = {one.vtep for key in data.unresponsive if (one := data.after.nodes.get(key)) is not None}
    failed_paths: dict[tuple[str, str, bool], set[str]] = {}
    for node_id, report in sorted(data.reports.items()):
        for path in report.paths:
            if path.peer not in unresponsive and path.peer not in report.unreachable:
                yield _underlay_finding(names.node(node_id), names.peer(path.peer), path)
        for probe in report.overlay_paths:
            if probe.node_id not in data.unresponsive and probe.network_id in data.network_ids:
                failed_paths.setdefault((node_id, probe.node_id, probe.small), set()).add(
                    names.network(probe.network_id)
                )
    port = data.after.cluster.data_path_port if data.after.cluster else 4789
    ports = f"UDP port {port} (VXLAN) and, for encrypted networks, ESP (IP protocol 50)"
    firewall_hint = f"let {ports} pass between the nodes, both ways: look at the firewalls"
    yield from _overlay_findings(data, names, failed_paths, firewall_hint)


def _underlay_finding(node: str, peer: str, path: UnderlayPath) -> Finding:
    if path.small:
        return Finding(PROBLEM, node, "", f"to {peer}: {mtu_error_message(path.peer, path.size)}",
                       "raise the MTU of what lies between")  # fmt: skip
    return Finding(
        PROBLEM, node, "", f"{peer} ({path.peer}) does not answer its probes",
        f"let UDP port {PORT} pass between the nodes, both ways: without it a machine that dies stays in "
        "traffic until the leader misses it",
    )  # fmt: skip


def _overlay_findings(
    data: DiagnosticInput,
    names: _DisplayNames,
    failed_paths: Mapping[tuple[str, str, bool], set[str]],
    firewall_hint: str,
) -> Iterable[Finding]:
    """One finding for each way that fails; a node that is in the middle of all of them is named alone."""
    broken_pairs = {frozenset((one, other)) for one, other, small in failed_paths if not small}
    isolated: set[str] = set()
    for node_id in sorted(data.reports):
        others = {item for pair in broken_pairs if node_id in pair for item in pair} - {node_id}
        if len(others) > 1 and others >= set(data.reports) - {node_id}:
            isolated.add(node_id)
    if len(isolated) > 1 and len(isolated) == len(data.reports):
        yield Finding(PROBLEM, "all nodes", _join_names(*failed_paths.values()),
                      "no node reaches another one through the network", firewall_hint)  # fmt: skip
        return
    for node_id in sorted(isolated):
        affected = [
            result
            for (one, other, small), result in failed_paths.items()
            if node_id in (one, other) and not small
        ]
        yield Finding(
            PROBLEM, names.node(node_id), _join_names(*affected),
            "nothing passes between it and any other node through the network", firewall_hint,
        )  # fmt: skip
    for (node_id, other, small), networks in sorted(failed_paths.items(), key=lambda item: item[0]):
        if small:
            yield Finding(
                PROBLEM, names.node(node_id), _join_names(networks),
                f"its large packets do not reach {names.node(other)}, small ones do",
                "raise the MTU of what lies between, or make the network with a smaller "
                "com.docker.network.driver.mtu",
            )  # fmt: skip
        elif not isolated & {node_id, other}:
            yield Finding(PROBLEM, names.node(node_id), _join_names(networks),
                          f"it does not reach {names.node(other)} through the network", firewall_hint)  # fmt: skip


def _join_names(*names: set[str]) -> str:
    return ", ".join(sorted(set().union(*names)))
