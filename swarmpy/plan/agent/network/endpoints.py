"""Containers' places in networks of the cluster: what their making has to know, and what our driver is told.

What belongs here: the options by which the network driver knows an endpoint, and what a container is told of
names; tasks and guests have both alike. What does not: the rest of the request (plan/agent/tasks/container.py), links
(reconcile.py).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from swarmpy.model.messages import NodeNetwork
from swarmpy.model.network_tables import NetworkTable, derive_mac
from swarmpy.model.objects import Attachment
from swarmpy.model.specs import network_view, parse_spec
from swarmpy.plan.agent.network.dns import fallback_servers
from swarmpy.plan.agent.network.local_tables import dns_addresses

OPTION_PREFIX = "io.swarmpy."
"""Prefix of the options by which our network driver knows an endpoint: network, task, addresses
(comma-separated CIDRs), mac, prefix (of the interface's name), isolated (1: no way out)."""
ALIASES_OPTION = OPTION_PREFIX + "aliases"
"""Option of a guest's endpoint: its further names in the network, comma-separated."""
DNS_OPTION = OPTION_PREFIX + "dns"
"""Option of a guest's endpoint: the name servers that its user asked for, comma-separated; "" where the
Engine's resolver was told of them."""


@dataclass(frozen=True, slots=True)
class LocalNetwork:
    """What a container's creation needs to know of a network."""

    name: str
    internal: bool = False
    ingress: bool = False
    dns_servers: tuple[str, ...] = ()
    """Addresses of its name servers on this node."""
    subnets: tuple[str, ...] = ()
    """In which a container reaches what its node does not."""
    ipv6: bool = True
    """Whether containers of this node may have IPv6 addresses in it, should it give such."""


@dataclass(frozen=True, slots=True)
class Connection:
    """A network that a container is connected to, and what our network driver is told of it."""

    network: str
    network_id: str
    options: Mapping[str, str]
    engine_config: Mapping[str, Any] | None = None
    """For a node-local network: the fields of the request that creates it in the Engine."""
    aliases: tuple[str, ...] = ()
    """Names that the Engine's own DNS server gives the container in a node-local network."""


def node_connection(network: NodeNetwork) -> Connection:
    """The connection to a node-local network. The Engine assigns the address."""
    raw, spec = parse_spec(network.spec), network_view(network.spec)
    config: dict[str, Any] = {"Driver": spec.driver}
    if spec.config_from is not None and spec.config_from.network:
        config["ConfigFrom"] = raw["ConfigFrom"]
    else:
        config |= {key: raw[key] for key in ("IPAM", "Options", "Internal", "EnableIPv6") if key in raw}
    return Connection(spec.name, network.id, network.driver_opts, config, network.aliases)


def local_networks(tables: Mapping[str, NetworkTable], node_id: str) -> dict[str, LocalNetwork]:
    """Of the node's networks, by id. Tasks have their addresses before a node is chosen: on one without IPv6
    they do without it in the ingress network."""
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
    """What our driver is told of a container's place; `owner` is the task's or the guest's id."""
    options = {
        **{key: value for key, value in attachment.driver_opts.items() if not key.startswith(OPTION_PREFIX)},
        OPTION_PREFIX + "network": attachment.network_id,
        OPTION_PREFIX + "task": owner,
        OPTION_PREFIX + "addresses": ",".join(
            address for address in attachment.addresses if network.ipv6 or ":" not in address
        ),
        OPTION_PREFIX + "mac": derive_mac(owner, attachment.network_id),
        OPTION_PREFIX + "prefix": "ing" if network.ingress else "eth",
        OPTION_PREFIX + "isolated": "1" if isolated else "0",
    }
    return Connection(network.name, attachment.network_id, options)


def dns_host_config(host: Mapping[str, Any], networks: Sequence[LocalNetwork]) -> dict[str, Any]:
    """What a HostConfig says of names, for a container on these networks: a name server of ours is asked, of
    the first network that has some, as any of them answers for all. What it does not know it asks of the
    servers that the user named, or leaves it to those behind it.

    The Engine's resolver asks nobody for a name without a dot, as services' are, once it is told of `ndots`:
    by the container's options, or where it has none by those in the machine's resolv.conf. So there always
    are some (`attempts:2` is what holds anyway); 0 is left to the Engine, whose default it is; and with more,
    a container looks for NAME.NETWORK first."""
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
