"""ports.RoutingMesh with nftables.

The ingress namespace is configured before the host, so that the host never forwards traffic that the
namespace cannot handle. See mesh_rules.py for the rules and fingerprint.py for drift detection.
"""

import asyncio
import logging
import os
import socket
from collections.abc import Callable, Collection, Iterable, Mapping

from swarmpy.adapters.linux import conntrack, ip_config
from swarmpy.adapters.linux.netns import PROCESS_NETNS, run_in_netns
from swarmpy.adapters.nftables import (
    balancer_rules,
    fingerprint,
    host_ports,
    ipv6,
    libnftables,
    mesh_rules,
    veth,
    worker_thread,
)
from swarmpy.adapters.nftables.mesh_rules import (
    HOST_MAPS,
    INNER,
    MAPS,
    NAME,
    OUTER,
    RESTRICT_CHAIN,
    HostPort,
    VethPair,
)
from swarmpy.adapters.nftables.monitor import ObservationCache
from swarmpy.model.network.dataplane import HostBinding
from swarmpy.ports import MeshPort, MeshTable, NetworkError

logger = logging.getLogger(__name__)

_DESCRIPTION = "the routing mesh"


class NftMesh:
    """This node's routing mesh.

    `namespace` maps a network ID to its namespace path, and `host` is the host namespace's path. `run`
    executes nft commands as one transaction in the calling thread's namespace. `engine_started` returns
    whether the Docker Engine has responded yet.
    """

    def __init__(
        self,
        namespace: Callable[[str], str],
        host: str = PROCESS_NETNS,
        run: Callable[[str], object] = libnftables.run,
        engine_started: Callable[[], bool] = lambda: True,
    ) -> None:
        self._engine_started = engine_started
        self._namespace = namespace
        self._host = host
        self._run = run
        self._lock = asyncio.Lock()
        self._fingerprints: dict[str, fingerprint.Fingerprint] = {}
        """By namespace path. See NftBalancer."""
        self._restricted = False
        """Whether IPv6 forwarding was off before the mesh enabled it. If so, forwarding is restricted."""
        self._cache = ObservationCache()
        self._interfaces: tuple[str, ...] = ()
        """Interfaces on which ports are published. The rules hold their addresses as of the last update."""

    async def observe(self) -> str:
        """Return the digest of the applied table, or "" if there is none or it has drifted."""
        async with self._lock:
            return await worker_thread.run(_DESCRIPTION, self._observe)

    async def apply(self, table: MeshTable, before: MeshTable | None) -> str:
        """Reconcile the host and the ingress namespace with `table` and return the table's digest."""
        async with self._lock:
            return await worker_thread.run(_DESCRIPTION, self._apply, table, before)

    async def clear(self) -> None:
        """Remove the mesh's rules and veth pair."""
        async with self._lock:
            await worker_thread.run(_DESCRIPTION, self._clear)

    async def flush_host_ports(self, bindings: Collection[HostBinding]) -> None:
        """Delete the flows to these host-mode ports that do not lead to their containers."""
        await worker_thread.run("host-mode ports", host_ports.delete_stale_flows, self._host, bindings)

    def _observe(self) -> str:
        if found := self._cache.lookup(self._host):
            return found if run_in_netns(self._host, _unmonitored_intact) else ""
        checkpoints = self._cache.checkpoints(self._host)
        network_id, host_label, rules_missing = run_in_netns(
            self._host, _observe_host, self._fingerprints.get(self._host), self._interfaces
        )
        netns_path = self._namespace(network_id) if network_id else ""
        if not host_label or rules_missing or not os.path.exists(netns_path):
            return ""
        checkpoints += self._cache.checkpoints(netns_path)
        found = (
            host_label
            if run_in_netns(netns_path, _observe_ingress, self._fingerprints.get(netns_path)) == host_label
            else ""
        )
        self._cache.store(self._host, checkpoints, found)
        return found

    def _apply(self, table: MeshTable, before: MeshTable | None) -> str:
        netns_path = self._namespace(table.network_id)
        label = balancer_rules.digest(table)
        if not os.path.exists(netns_path):
            raise NetworkError(f"ingress network namespace {netns_path} does not exist yet")
        # At boot the daemon starts before the Engine, which sets the FORWARD policy to DROP only if it
        # enables forwarding itself. If the mesh enabled it first, the host would forward all traffic.
        if not self._engine_started() and not run_in_netns(self._host, veth.ingress_network_id):
            raise NetworkError("cannot set up the routing mesh until the Docker Engine has started")
        has_ipv6 = any(":" in address for address in table.addresses)
        use_ipv6 = has_ipv6 and run_in_netns(self._host, ipv6.is_reachable)
        unchanged = bool(self._cache.lookup(self._host))
        pair = run_in_netns(self._host, veth.ensure, table.network_id, netns_path, use_ipv6)
        run_in_netns(netns_path, self._apply_ingress, netns_path, table, before, pair, label)
        # Skip iptables-nft if nothing has changed: listing its rules takes longer than everything else.
        run_in_netns(self._host, lambda: veth.add_accept_rules(legacy_only=unchanged))
        run_in_netns(self._host, self._apply_host, table, before, pair, label)
        return label

    def _apply_ingress(
        self, netns_path: str, table: MeshTable, before: MeshTable | None, pair: VethPair, label: str
    ) -> None:
        address_v4 = next((address for address in table.addresses if ":" not in address), "")
        bridge = ip_config.link_with_address(address_v4) if address_v4 else ""
        if not bridge:
            raise NetworkError(f"no link in the ingress network has the address {address_v4 or '(none)'} yet")
        for name in ("all", bridge, INNER):
            ip_config.write_sysctl(f"ipv4/conf/{name}/rp_filter", "0")
        ip_config.write_sysctl("ipv4/ip_forward", "1")
        conntrack.keep_half_closed()
        ip_config.set_default_route(pair.outer, INNER)
        # Replies from containers go to the host, even if the client's address is in the ingress subnet.
        ip_config.set_egress_route(bridge, pair.outer, INNER)
        if pair.inner6:
            ip_config.write_sysctl("ipv6/conf/all/forwarding", "1")
            ip_config.set_default_route(pair.outer6, INNER)
            for name in (bridge, INNER):
                veth.add_link_local(name)
        current = fingerprint.read(NAME, MAPS, self._fingerprints.get(netns_path))
        env_digest = fingerprint.digest(_ingress_environment())
        if (current.label, current.env_digest) == (label, env_digest):
            return
        same = before is not None and balancer_rules.digest(before) == current.label
        if not current.label or current.env_digest != env_digest:
            self._run(mesh_rules.render_full(table, pair, bridge))
        else:
            known: Mapping[str, MeshPort | None] = {
                chain: None for chain in current.chains if mesh_rules.is_port_chain(chain)
            }
            if before is not None and same and before.addresses == table.addresses:
                known = {mesh_rules.chain_of(port): port for port in before.ports}
            rewrite_static = before is None or not same or before.addresses != table.addresses
            text = mesh_rules.render_diff(table, pair, bridge, known, rewrite_static=rewrite_static)
            self._run(current.delete_commands(mesh_rules.TABLE) + text)
        _delete_ingress_flows(table, pair)
        self._fingerprints[netns_path] = fingerprint.write(NAME, MAPS, label, env_digest)

    def _apply_host(self, table: MeshTable, before: MeshTable | None, pair: VethPair, label: str) -> None:
        ip_config.write_sysctl(f"ipv4/conf/{OUTER}/route_localnet", "1")
        ip_config.write_sysctl(f"ipv4/conf/{OUTER}/rp_filter", "0")
        ip_config.write_sysctl("ipv4/ip_forward", "1")
        self._interfaces = mesh_rules.interfaces(table.hosts)
        addresses = ip_config.interface_addresses(self._interfaces)
        hosts = mesh_rules.expand_interfaces(table.hosts, addresses)
        current = fingerprint.read(NAME, HOST_MAPS, self._fingerprints.get(self._host))
        # Forwarding is enabled only after the restricting rules are in place. That it was off is first
        # recorded on the link. Otherwise a ruleset flush while the agent is down would make the host a router
        # permanently.
        self._restricted |= (
            RESTRICT_CHAIN in current.chains
            or veth.is_forwarding_restricted()
            or (bool(pair.outer6) and not ipv6.is_forwarding())
        )
        if self._restricted:
            veth.mark_forwarding_restricted()
        env_digest = fingerprint.digest(_host_environment(addresses))
        if (current.label, current.env_digest) == (label, env_digest):
            return
        known: tuple[HostPort, ...] | None = None
        if before is not None and balancer_rules.digest(before) == current.label:
            known = mesh_rules.expand_interfaces(before.hosts, addresses)
        if not current.label or current.env_digest != env_digest:
            self._replace_host_rules(hosts, pair)
            known = None
        else:
            self._run(current.delete_commands(mesh_rules.TABLE) + mesh_rules.render_host_diff(hosts, known))
        if pair.outer6:
            ipv6.enable_forwarding()
            env_digest = fingerprint.digest(_host_environment(addresses))
        if known is None or set(known) != set(hosts):
            _delete_host_flows(hosts, pair)
        self._fingerprints[self._host] = fingerprint.write(NAME, HOST_MAPS, label, env_digest)

    def _replace_host_rules(self, hosts: Iterable[HostPort], pair: VethPair) -> None:
        rules = mesh_rules.render_host_full(hosts, pair, restricted=self._restricted)
        try:
            self._run(rules + mesh_rules.render_timeout_policy())
        except NetworkError as error:
            self._run(rules)
            logger.info("conntrack timeout policy unavailable, using the host-wide timeout: error=%s", error)
            conntrack.keep_half_closed()

    def _clear(self) -> None:
        network_id = run_in_netns(self._host, veth.ingress_network_id)
        netns_path = self._namespace(network_id) if network_id else ""
        run_in_netns(self._host, self._clear_host)
        run_in_netns(self._host, veth.remove_accept_rules)
        if netns_path and os.path.exists(netns_path):
            run_in_netns(netns_path, self._clear_table, MAPS)
        run_in_netns(self._host, veth.remove)

    def _clear_host(self) -> None:
        if (
            self._restricted
            or veth.is_forwarding_restricted()
            or RESTRICT_CHAIN in fingerprint.read(NAME, HOST_MAPS).chains
        ):
            ipv6.disable_forwarding()
            self._restricted = False
        self._clear_table(HOST_MAPS)

    def _clear_table(self, maps: tuple[str, ...]) -> None:
        if fingerprint.read(NAME, maps).chains:
            self._run(f"delete table {mesh_rules.TABLE}\n")


def _observe_host(
    cached: fingerprint.Fingerprint | None, interfaces: tuple[str, ...]
) -> tuple[str, str, bool]:
    """Return (ingress network ID, label of the host ruleset, whether our iptables rules are missing)."""
    network_id = veth.ingress_network_id()
    current = fingerprint.read(NAME, HOST_MAPS, cached)
    env_digest = _host_environment(ip_config.interface_addresses(interfaces))
    label = current.label if current.label and current.env_digest == fingerprint.digest(env_digest) else ""
    return network_id, label, bool(label and veth.missing_accept_commands())


def _unmonitored_intact() -> bool:
    """Check the state that has no change notifications: route_localnet and legacy iptables rules."""
    return ip_config.read_sysctl(
        f"ipv4/conf/{OUTER}/route_localnet"
    ) == "1" and not veth.missing_accept_commands(legacy_only=True)


def _observe_ingress(cached: fingerprint.Fingerprint | None) -> str:
    current = fingerprint.read(NAME, MAPS, cached)
    return (
        current.label
        if current.label and current.env_digest == fingerprint.digest(_ingress_environment())
        else ""
    )


def _host_environment(addresses: Mapping[str, tuple[str, ...]]) -> tuple[object, ...]:
    return (
        mesh_rules.HOST_RULES_VERSION,
        _link_state(OUTER),
        *(
            ip_config.read_sysctl(path)
            for path in (
                f"ipv4/conf/{OUTER}/route_localnet",
                f"ipv4/conf/{OUTER}/rp_filter",
                "ipv4/ip_forward",
            )
        ),
        *ipv6.environment(),
        *addresses.items(),
    )


def _ingress_environment() -> tuple[object, ...]:
    """Return the ingress namespace's routing state, for drift detection.

    Bridge ports are excluded because they change with containers. So is the veth's link-local address, which
    the kernel adds some time after the link is up. swarmpy sets the other links' link-local addresses.
    """
    defaults = [
        route
        for family in ip_config.families()
        for route in ip_config.routes(family)
        if not route.destination
    ]
    found = ip_config.addresses()
    addressed = {item.link for item in found if not item.address.startswith("fe80:")}
    names = [name for number, name in socket.if_nameindex() if number in addressed]
    inner = veth.link(INNER)
    autoconfigured = {
        item for item in found if inner and item.link == inner.number and item.address.startswith("fe80:")
    }
    addresses = sorted(item for item in found if item.link in addressed and item not in autoconfigured)
    return (
        _link_state(INNER),
        defaults,
        [ip_config.has_egress_rule(name) for name in names],
        addresses,
        ip_config.read_sysctl("ipv4/ip_forward"),
        ip_config.read_sysctl("ipv6/conf/all/forwarding"),
        [ip_config.read_sysctl(f"ipv4/conf/{name}/rp_filter") for name in ("all", *names)],
    )


def _link_state(name: str) -> tuple[object, ...]:
    """Return a link and its addresses, or () if it does not exist."""
    link = veth.link(name)
    if link is None:
        return ()
    return (
        link,
        sorted(
            address
            for address in ip_config.addresses()
            if address.link == link.number and not address.address.startswith("fe80:")
        ),
    )


def _delete_ingress_flows(table: MeshTable, pair: VethPair) -> None:
    """Delete ingress flows that do not go to a current backend of their port."""
    desired = {
        (conntrack.PROTOCOL_NUMBERS.get(port.protocol, 0), port.published): port.backend_ports()
        for port in table.ports
    }

    def is_stale(flow: conntrack.Flow) -> bool:
        if flow.target not in {pair.inner, pair.inner6}:
            return False
        return desired.get((flow.protocol, flow.port), {}).get(flow.backend) != flow.backend_port

    conntrack.delete_flows(is_stale)


def _delete_host_flows(hosts: Iterable[HostPort], pair: VethPair) -> None:
    """Delete flows that enter the mesh on an unpublished port, or bypass it on a published one."""
    published = {
        (conntrack.PROTOCOL_NUMBERS.get(protocol, 0), port, address) for protocol, port, address in hosts
    }
    local_addresses = {address.address for address in ip_config.addresses()}

    def is_stale(flow: conntrack.Flow) -> bool:
        in_mesh = flow.backend in {pair.inner, pair.inner6}
        desired = bool(published & {(flow.protocol, flow.port, ""), (flow.protocol, flow.port, flow.target)})
        return in_mesh != desired and (in_mesh or flow.target in local_addresses)

    conntrack.delete_flows(is_stale)
