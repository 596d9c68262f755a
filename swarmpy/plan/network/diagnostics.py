"""Analysis for `net doctor`: compares node reports with the leader's network tables.

Selects the overlay probe targets and produces findings, each with a node, network, problem and hint.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property

from msgspec.structs import replace

from swarmpy.model.conditions import ENGINE_FIREWALL, Condition
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.network.dataplane import L2Endpoint
from swarmpy.model.network.diagnostics import Finding, NodeReport, UnderlayPath, mtu_error_message
from swarmpy.model.network.host_usage import HostUsage
from swarmpy.model.network.tables import (
    PROBE_PORT,
    NetworkTable,
    digest,
)
from swarmpy.model.objects import Node
from swarmpy.plan.allocator import ports as published
from swarmpy.plan.network import host_conflicts, tables
from swarmpy.state.cluster_state import ClusterState

PROBLEM, NOTE, REPAIRED = "problem", "note", "mended"
KIND_ORDER = {PROBLEM: 0, NOTE: 1, REPAIRED: 2}

RESTART_HINT = (
    "the agent repairs this automatically; if it persists, restart the daemon on that node and check its log"
)
TUNNEL_HINT = "check the WireGuard path between the nodes: swarmpy net peers"
NAT_HINT = "run the overlays over WireGuard, which crosses NAT: swarmpy swarm update --underlay wireguard"


def engine_firewall_condition(*, live_restore: bool) -> Condition:
    """Describe the loss of the Engine's firewall rules, with a fix that stops no container."""
    detail = (
        "the Engine's firewall rules are missing (nft flush ruleset, or iptables-restore?): containers lose "
        "their outbound connectivity or their isolation, and ports with mode=host cannot be published"
    )
    fix = "on that node, restore any rules of your own in DOCKER-USER; "
    if not live_restore:
        fix += 'set "live-restore": true in /etc/docker/daemon.json and run `systemctl reload docker`; '
    fix += "then run `systemctl restart docker`, which leaves the containers running"
    return Condition(ENGINE_FIREWALL, detail, fix)


def probe_targets(table: NetworkTable, node_id: str) -> tuple[L2Endpoint | None, dict[str, L2Endpoint]]:
    """Return the node's own probe source endpoint and one target on each other node, by node ID."""
    result = _probe_targets(table)
    return result.pop(node_id, None), result


def _probe_targets(table: NetworkTable) -> dict[str, L2Endpoint]:
    """Return one endpoint per node that is certain to answer. Uses IPv4, which every network has."""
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
    """Input to `diagnose`. `before` and `after` are the cluster state at the start and end of the query.
    `reports` is keyed by node ID; `unresponsive` lists the queried nodes that did not answer.
    """

    before: ClusterState
    after: ClusterState
    network_ids: tuple[str, ...]
    reports: Mapping[str, NodeReport]
    unresponsive: Collection[str]

    @cached_property
    def leader_tables(self) -> dict[str, list[NetworkTable]]:
        """The leader's tables by network ID, from `before` and `after` where the network exists."""
        states = (self.before, self.after)
        return {
            key: [tables.build_table(state, state.networks[key]) for state in states if key in state.networks]
            for key in self.network_ids
        }

    @cached_property
    def hosts(self) -> host_conflicts.Hosts:
        """The nodes that are not down, with what their hosts use."""
        fresh = {key: report.host for key, report in self.reports.items() if report.host is not None}
        return host_conflicts.hosts_of(self.after, fresh)

    @cached_property
    def stranded(self) -> list[Node]:
        """The nodes that are behind NAT without a tunnel."""
        return [node for node, usage in self.hosts if not node.tunnel_address and is_behind_nat(node, usage)]

    def path_hint(self, usual: str, *addresses: str) -> str:
        """Return the fix for a failed path between the VTEPs `addresses`: `usual`, unless it cannot help."""
        if any(node.tunnel_address for node in self.after.nodes):
            return TUNNEL_HINT
        return NAT_HINT if any(node.vtep in addresses for node in self.stranded) else usual

    def vtep(self, node_id: str) -> str:
        """Return a node's VTEP address, or "" if the node is gone."""
        node = self.after.nodes.get(node_id)
        return node.vtep if node else ""


def nodes_to_query(state: ClusterState, networks: Collection[str], *, all_nodes: bool) -> tuple[str, ...]:
    """Return the IDs of the nodes on any of `networks`, or of all nodes."""
    return tuple(
        node.id for node in state.nodes if all_nodes or tables.node_networks(state, node.id) & set(networks)
    )


def diagnose(data: DiagnosticInput) -> tuple[Finding, ...]:
    """Run all checks and return the findings, problems first."""
    checks = (
        _check_unresponsive,
        _check_stale_tables,
        _check_reported,
        _check_reachability,
        _check_unprobed,
        _check_shadowed_ports,
        _check_link_mtu,
        _check_host_conflicts,
    )
    result = {finding for check in checks for finding in check(data)}
    # NAT goes first, as it causes the failed probes that follow.
    findings = [*sorted(_check_nat(data)), *sorted(result)]
    return tuple(sorted(findings, key=lambda item: KIND_ORDER[item.kind]))


def is_behind_nat(node: Node, usage: HostUsage) -> bool:
    """Return whether the address by which the cluster knows the node is on none of its interfaces."""
    own = {item.address for item in usage.addresses}
    is_known = any(item.interface != "lo" for item in usage.addresses)
    return is_known and bool(node.plain_vtep) and node.plain_vtep not in own


class _DisplayNames:
    """Maps IDs and addresses to display names."""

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


def _check_nat(data: DiagnosticInput) -> Iterable[Finding]:
    for node in data.stranded:
        if node.id in data.reports:
            yield Finding(
                PROBLEM if len(data.after.nodes) > 1 else NOTE,
                node.hostname,
                "",
                f"the node is behind NAT: its address {node.vtep} is on none of its interfaces, so it cannot "
                "exchange overlay traffic with other nodes",
                f"{NAT_HINT}; if all nodes share a private network, rejoin with --data-path-addr instead",
            )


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
        detail = f"; also unreachable from {', '.join(also_lost_by)}" if also_lost_by else ""
        down = node.status.state is NodeState.DOWN
        if node.status.has_left:
            yield Finding(
                NOTE,
                names.node(node_id),
                "",
                "the node left the cluster",
                f"remove it: swarmpy node rm {names.node(node_id)}",
            )
            continue
        yield Finding(
            NOTE if down else PROBLEM,
            names.node(node_id),
            "",
            f"the node did not respond (its state on the leader is {node.status.state.api_name}){detail}",
            "check that the host and its swarmpy daemon are running, and that it can reach the "
            "managers on TCP port 2377",
        )


def _check_unprobed(data: DiagnosticInput) -> Iterable[Finding]:
    """Report nodes that share a network but have no probe endpoint on it, so their paths are untested."""
    names = _DisplayNames(data.after)
    for network_id in data.network_ids:
        members = {key for key, report in data.reports.items() if network_id in report.digests}
        if len(members) <= 1:
            continue
        for table in data.leader_tables[network_id]:
            for node_id in members - _probe_targets(table).keys():
                missing = "address" if table.ingress else "serving task"
                yield Finding(
                    NOTE,
                    names.node(node_id),
                    table.name,
                    f"overlay paths to and from this node were not probed: it has no {missing} on the "
                    "network",
                    "run the check again when it has one",
                )


def _check_stale_tables(data: DiagnosticInput) -> Iterable[Finding]:
    """Report nodes whose network tables differ from the leader's."""
    names = _DisplayNames(data.after)
    states = (data.before, data.after)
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
                f"its network table is {held_digest}, but the leader's is {digests[-1]}"
                if held_digest
                else "the network table is missing"
            )
            if not digests:
                detail = "it still has a table for the removed network"
            yield Finding(
                NOTE if changing else PROBLEM,
                names.node(node_id),
                names.network(network_id),
                f"{detail}; the network changed during the check" if changing else detail,
                "run the check again" if changing else RESTART_HINT,
            )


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
                seen.add(key)  # keep only the newest; earlier repairs are in the node's log
                network = names.network(repair.network_id) if repair.network_id else ""
                yield Finding(
                    REPAIRED,
                    node,
                    network,
                    f"{repair.what}; repaired {repair.ago:.0f} s ago",
                    "check whether another program modifies nftables rules or links",
                )
        for address in set(report.unreachable) - _down_vteps(data):
            yield Finding(
                PROBLEM,
                node,
                "",
                f"{names.peer(address)} is unreachable: its tasks receive no traffic from this node",
                data.path_hint(
                    f"check that both hosts are running and that UDP port {PROBE_PORT} is open between them",
                    address,
                    data.vtep(node_id),
                ),
            )


def _down_vteps(data: DiagnosticInput) -> set[str]:
    """Return the VTEP addresses of down nodes, which are reported once rather than by every peer."""
    return {node.vtep for node in data.after.nodes if node.status.state is NodeState.DOWN}


def _check_shadowed_ports(data: DiagnosticInput) -> Iterable[Finding]:
    """Report published ports that collide with ports that the cluster itself uses."""
    ingress = data.after.ingress_network()
    if ingress is None or ingress.id not in data.network_ids:
        return
    for service, port, owner in published.shadowed_ports(data.after):
        yield Finding(
            PROBLEM,
            "all nodes",
            ingress.name,
            f"port {port.published_port}/{port.protocol} of service {service.name} is not published on "
            f"nodes that use it for {owner}",
            "publish the service on another port",
        )


def _check_host_conflicts(data: DiagnosticInput) -> Iterable[Finding]:
    """Report subnets and published ports that conflict with what the hosts use."""
    state = data.after
    ingress = data.after.ingress_network()
    hosts = data.hosts
    conflicts = [
        (network.name, conflict)
        for network in state.networks
        if network.id in data.network_ids
        for conflict in host_conflicts.subnet_conflicts(hosts, network)
    ]
    if ingress is None or ingress.id in data.network_ids:
        conflicts += [
            ("", conflict)
            for service in state.services
            if service.ports
            for conflict in host_conflicts.port_conflicts(state, hosts, service, service.ports)
        ]
        conflicts += [
            ("", one) for one in host_conflicts.route_conflicts(hosts, published.route_ports(state))
        ]
    for name, conflict in conflicts:
        nodes = ", ".join(conflict.nodes) or "all nodes"
        yield Finding(PROBLEM if conflict.harmful else NOTE, nodes, name, conflict.what, conflict.help)


def _check_link_mtu(data: DiagnosticInput) -> Iterable[Finding]:
    """Report nodes whose link MTU is too small to be used for the overlay MTU."""
    for node_id in data.reports:
        node = data.after.nodes.get(node_id)
        if node is not None and not node.tunnel_address and 0 < node.description.mtu < tables.MIN_IPV6_MTU:
            yield Finding(
                PROBLEM,
                node.hostname,
                "",
                f"the node reports a link MTU of {node.description.mtu} bytes, which is too small and "
                "is ignored for overlay networks",
                f"raise the link MTU to {tables.MIN_IPV6_MTU} or more, or create networks with a "
                "smaller com.docker.network.driver.mtu",
            )


def _check_reachability(data: DiagnosticInput) -> Iterable[Finding]:
    names = _DisplayNames(data.after)
    unresponsive = {one.vtep for key in data.unresponsive if (one := data.after.nodes.get(key)) is not None}
    failed_paths: dict[tuple[str, str, bool], set[str]] = {}
    for node_id, report in sorted(data.reports.items()):
        for path in report.paths:
            if path.peer not in unresponsive and path.peer not in report.unreachable:
                found = _underlay_finding(names.node(node_id), names.peer(path.peer), path)
                yield replace(found, help=data.path_hint(found.help, path.peer, data.vtep(node_id)))
        for probe in report.overlay_paths:
            if probe.node_id not in data.unresponsive and probe.network_id in data.network_ids:
                failed_paths.setdefault((node_id, probe.node_id, probe.small), set()).add(
                    names.network(probe.network_id)
                )
    port = data.after.cluster.data_path_port if data.after.cluster else 4789
    ports = f"UDP port {port} (VXLAN) and, for encrypted networks, ESP (IP protocol 50)"
    firewall_hint = f"allow {ports} between the nodes in both directions: check the firewalls"
    yield from _overlay_findings(data, names, failed_paths, firewall_hint)


def _underlay_finding(node: str, peer: str, path: UnderlayPath) -> Finding:
    if path.small:
        return Finding(
            PROBLEM,
            node,
            "",
            f"to {peer}: {mtu_error_message(path.peer, path.size)}",
            "raise the MTU of the path between the nodes",
        )
    return Finding(
        PROBLEM,
        node,
        "",
        f"{peer} ({path.peer}) does not answer probes",
        f"allow UDP port {PROBE_PORT} between the nodes in both directions: otherwise a failed node keeps "
        "receiving traffic until the leader detects the failure",
    )


def _overlay_findings(
    data: DiagnosticInput,
    names: _DisplayNames,
    failed_paths: Mapping[tuple[str, str, bool], set[str]],
    firewall_hint: str,
) -> Iterable[Finding]:
    """Report each failed path. A node that cannot reach any other gets a single finding."""

    def hint(*node_ids: str) -> str:
        return data.path_hint(firewall_hint, *map(data.vtep, node_ids))

    broken_pairs = {frozenset((one, other)) for one, other, small in failed_paths if not small}
    isolated: set[str] = set()
    for node_id in sorted(data.reports):
        others = {item for pair in broken_pairs if node_id in pair for item in pair} - {node_id}
        if len(others) > 1 and others >= set(data.reports) - {node_id}:
            isolated.add(node_id)
    if len(isolated) > 1 and len(isolated) == len(data.reports):
        yield Finding(
            PROBLEM,
            "all nodes",
            _join_names(*failed_paths.values()),
            "no node can reach any other node over the network",
            hint(*isolated),
        )
        return
    for node_id in sorted(isolated):
        affected = [
            result
            for (one, other, small), result in failed_paths.items()
            if node_id in (one, other) and not small
        ]
        yield Finding(
            PROBLEM,
            names.node(node_id),
            _join_names(*affected),
            "no traffic passes between this node and any other node over the network",
            hint(node_id),
        )
    for (node_id, other, small), networks in sorted(failed_paths.items(), key=lambda item: item[0]):
        if small:
            yield Finding(
                PROBLEM,
                names.node(node_id),
                _join_names(networks),
                f"large packets do not reach {names.node(other)}, but small ones do",
                "raise the MTU of the path between the nodes, or create the network with a smaller "
                "com.docker.network.driver.mtu",
            )
        elif not isolated & {node_id, other}:
            what = f"cannot reach {names.node(other)} over the network"
            yield Finding(PROBLEM, names.node(node_id), _join_names(networks), what, hint(node_id, other))


def _join_names(*names: set[str]) -> str:
    return ", ".join(sorted(set().union(*names)))
