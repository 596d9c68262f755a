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
from swarmpy.model.network_tables import NetworkTable, mac_of
from swarmpy.model.objects import Attachment
from swarmpy.model.specs import network_view, parsed
from swarmpy.plan.agent.network.dns import behind
from swarmpy.plan.agent.network.local_tables import served_at

OPTION = "io.swarmpy."
"""Prefix of the options by which our network driver knows an endpoint: network, task, addresses
(comma-separated CIDRs), mac, prefix (of the interface's name), isolated (1: no way out)."""
ALIASES = OPTION + "aliases"
"""Option of a guest's endpoint: its further names in the network, comma-separated."""
SERVERS = OPTION + "dns"
"""Option of a guest's endpoint: the name servers that its user asked for, comma-separated; "" where the
Engine's resolver was told of them."""


@dataclass(frozen=True, slots=True)
class LocalNetwork:
    """What a container's creation needs to know of a network."""

    name: str
    internal: bool = False
    ingress: bool = False
    servers: tuple[str, ...] = ()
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
    sent, spec = parsed(network.spec), network_view(network.spec)
    config: dict[str, Any] = {"Driver": spec.driver}
    if spec.config_from is not None and spec.config_from.network:
        config["ConfigFrom"] = sent["ConfigFrom"]
    else:
        config |= {key: sent[key] for key in ("IPAM", "Options", "Internal", "EnableIPv6") if key in sent}
    return Connection(spec.name, network.id, network.driver_opts, config, network.aliases)


def local_networks(tables: Mapping[str, NetworkTable], node_id: str) -> dict[str, LocalNetwork]:
    """Of the node's networks, by id. Tasks have their addresses before a node is chosen: on one without IPv6
    they do without it in the ingress network."""
    return {
        key: LocalNetwork(
            table.name, table.internal, table.ingress, served_at(table), table.subnets, _six(table, node_id)
        )
        for key, table in tables.items()
    }


def _six(table: NetworkTable, node_id: str) -> bool:
    own = (one.addresses for one in table.nodes if one.id == node_id)
    return not table.ingress or any(":" in address for addresses in own for address in addresses)


def connection_of(owner: str, place: Attachment, network: LocalNetwork, *, isolated: bool) -> Connection:
    """What our driver is told of a container's place; `owner` is the task's or the guest's id."""
    options = {
        **{key: value for key, value in place.driver_opts.items() if not key.startswith(OPTION)},
        OPTION + "network": place.network_id,
        OPTION + "task": owner,
        OPTION + "addresses": ",".join(one for one in place.addresses if network.ipv6 or ":" not in one),
        OPTION + "mac": mac_of(owner, place.network_id),
        OPTION + "prefix": "ing" if network.ingress else "eth",
        OPTION + "isolated": "1" if isolated else "0",
    }
    return Connection(network.name, place.network_id, options)


def asking(host: Mapping[str, Any], networks: Sequence[LocalNetwork]) -> dict[str, Any]:
    """What a HostConfig says of names, for a container on these networks: a name server of ours is asked, of
    the first network that has some, as any of them answers for all. What it does not know it asks of the
    servers that the user named, or leaves it to those behind it.

    The Engine's resolver asks nobody for a name without a dot, as services' are, once it is told of `ndots`:
    by the container's options, or where it has none by those in the machine's resolv.conf. So there always
    are some (`attempts:2` is what holds anyway); 0 is left to the Engine, whose default it is; and with more,
    a container looks for NAME.NETWORK first."""
    named = [one for one in networks if one.servers]
    if not named:
        return {}
    subnets = [subnet for one in named for subnet in one.subnets]
    servers = [named[0].servers[0], *behind(host.get("Dns") or (), subnets)]
    options = [one for one in host.get("DnsOptions") or () if one != "ndots:0"]
    found: dict[str, Any] = {"Dns": servers, "DnsOptions": options or ["attempts:2"]}
    if any("ndots" in one for one in options):
        names = [one.name for one in named]
        found["DnsSearch"] = [*names, *(one for one in host.get("DnsSearch") or () if one != ".")]
    return found
