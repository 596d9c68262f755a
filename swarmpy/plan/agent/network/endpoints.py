"""Endpoint options and DNS settings for attaching tasks and standalone containers to networks."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from swarmpy.model.messages import NodeNetwork
from swarmpy.model.network.tables import NetworkTable, attachment_mac
from swarmpy.model.objects import Attachment
from swarmpy.model.specs import network_view, parse_spec
from swarmpy.plan.agent.network.dns import fallback_servers
from swarmpy.plan.agent.network.local_tables import dns_addresses

OPTION_PREFIX = "io.swarmpy."
"""Prefix of the endpoint options read by swarmpy's network driver: network, task, addresses (comma-separated
CIDRs), mac, prefix (of the interface name) and isolated (1: it asks for no outbound interface).
"""
ALIASES_OPTION = OPTION_PREFIX + "aliases"
"""Endpoint option of a standalone container: its network aliases, comma-separated."""
DNS_OPTION = OPTION_PREFIX + "dns"
"""Endpoint option of a standalone container: its custom DNS servers, comma-separated, or "" if the Engine's
resolver has them.
"""


@dataclass(frozen=True, slots=True)
class LocalNetwork:
    """The details of a network that are needed to create a container on it."""

    name: str
    internal: bool = False
    ingress: bool = False
    dns_servers: tuple[str, ...] = ()
    """Addresses of the network's DNS servers on this node."""
    subnets: tuple[str, ...] = ()
    """Subnets that containers can reach but the node cannot."""
    ipv6: bool = True
    """Whether containers on this node may use the network's IPv6 addresses, if it has any."""


@dataclass(frozen=True, slots=True)
class Connection:
    """A container's connection to a network, with the driver options for its endpoint."""

    network: str
    network_id: str
    options: Mapping[str, str]
    engine_config: Mapping[str, Any] | None = None
    """For a node-local network: the fields of the request that creates it in the Engine."""
    aliases: tuple[str, ...] = ()
    """The container's aliases in the Engine's DNS server, for a node-local network."""


def node_connection(network: NodeNetwork) -> Connection:
    """Return the connection to a node-local network. The Engine assigns the address."""
    raw = parse_spec(network.spec)
    spec = network_view(network.spec)
    config: dict[str, Any] = {"Driver": spec.driver}
    if spec.config_from is not None and spec.config_from.network:
        config["ConfigFrom"] = raw["ConfigFrom"]
    else:
        config |= {key: raw[key] for key in ("IPAM", "Options", "Internal", "EnableIPv6") if key in raw}
    return Connection(spec.name, network.id, network.driver_opts, config, network.aliases)


def local_networks(tables: Mapping[str, NetworkTable], node_id: str) -> dict[str, LocalNetwork]:
    """Return the node's networks by ID.

    Addresses are allocated before scheduling, so tasks on a node without IPv6 drop their IPv6 ingress
    address.
    """
    return {
        key: LocalNetwork(
            table.name,
            table.internal,
            table.ingress,
            dns_addresses(table),
            table.subnets,
            _supports_ipv6(table, node_id),
        )
        for key, table in tables.items()
    }


def _supports_ipv6(table: NetworkTable, node_id: str) -> bool:
    node_addresses = (node.addresses for node in table.nodes if node.id == node_id)
    return not table.ingress or any(":" in address for addresses in node_addresses for address in addresses)


def build_connection(
    owner: str, attachment: Attachment, network: LocalNetwork, *, isolated: bool
) -> Connection:
    """Return the connection for `attachment`. `owner` is the ID of the task or standalone container."""
    options = {
        **{key: value for key, value in attachment.driver_opts.items() if not key.startswith(OPTION_PREFIX)},
        OPTION_PREFIX + "network": attachment.network_id,
        OPTION_PREFIX + "task": owner,
        OPTION_PREFIX + "addresses": ",".join(
            address for address in attachment.addresses if network.ipv6 or ":" not in address
        ),
        OPTION_PREFIX + "mac": attachment_mac(owner, attachment.network_id, attachment.driver_opts),
        OPTION_PREFIX + "prefix": "ing" if network.ingress else "eth",
        OPTION_PREFIX + "isolated": "1" if isolated else "0",
    }
    return Connection(network.name, attachment.network_id, options)


def dns_host_config(host: Mapping[str, Any], networks: Sequence[LocalNetwork]) -> dict[str, Any]:
    """Return the DNS fields of the HostConfig for a container on `networks`.

    The container uses swarmpy's DNS server on the first network that has one, since each answers for all
    networks. Unknown names are forwarded to the user's servers or left to the fallback servers.

    Once `ndots` is set, the Engine's resolver does not forward dotless names such as service names. It takes
    `ndots` from the container's options or, if there are none, from the host's resolv.conf. So options are
    always set (`attempts:2` is the default anyway), `ndots:0` is dropped as the Engine's default, and with a
    higher value the container searches NAME.NETWORK first.
    """
    with_dns = [network for network in networks if network.dns_servers]
    if not with_dns:
        return {}
    subnets = [subnet for dn in with_dns for subnet in dn.subnets]
    servers = [with_dns[0].dns_servers[0], *fallback_servers(host.get("Dns") or (), subnets)]
    options = [item for item in host.get("DnsOptions") or () if item != "ndots:0"]
    config: dict[str, Any] = {"Dns": servers, "DnsOptions": options or ["attempts:2"]}
    if any("ndots" in option for option in options):
        names = [dn.name for dn in with_dns]
        config["DnsSearch"] = [*names, *(item for item in host.get("DnsSearch") or () if item != ".")]
    return config
