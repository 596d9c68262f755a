"""Docker's JSON of containers' endpoints, as users send it, as the Engine is to get it, and as users see it.

What belongs here: pure rewriting. What does not: asking the Engine or the cluster (containers.py), what our
network driver is told (plan/agent/network/endpoints).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from swarmpy.api.errors import HttpError
from swarmpy.model.objects import Attachment, StandaloneContainer
from swarmpy.plan.agent.network.endpoints import (
    ALIASES_OPTION,
    DNS_OPTION,
    OPTION_PREFIX,
    LocalNetwork,
    build_connection,
    dns_host_config,
)

Json = dict[str, Any]

_BUILTIN_NETWORKS = frozenset({"", "default", "bridge", "host", "none", "nat"})


def requested_networks(body: Json) -> dict[str, Json]:
    """The networks that a create request names, with what it says of each, the container's mode first;
    without those that every Engine has by itself."""
    found: dict[str, Json] = {}
    mode = _get_object(body, "HostConfig").get("NetworkMode")
    if isinstance(mode, str) and mode not in _BUILTIN_NETWORKS and ":" not in mode:
        found[mode] = {}
    for name, config in _get_object(_get_object(body, "NetworkingConfig"), "EndpointsConfig").items():
        if name not in _BUILTIN_NETWORKS:
            found[name] = config if isinstance(config, dict) else {}
    return found


def _get_object(body: Json, key: str) -> Json:
    value = body.get(key)
    return value if isinstance(value, dict) else {}


def _strings(value: Any) -> tuple[str, ...]:
    return tuple(item for item in value if isinstance(item, str)) if isinstance(value, list) else ()


def to_attachment(reference: str, config: Json) -> Attachment:
    """What is asked of the leader for an endpoint. Raises HttpError for what only it can choose."""
    if config.get("MacAddress"):
        raise HttpError(
            400,
            f"a MAC address cannot be chosen on the overlay network {reference}: the cluster gives it; leave "
            "--mac-address away",
        )
    ipam = _get_object(config, "IPAMConfig")
    addresses = (ipam.get("IPv4Address"), ipam.get("IPv6Address"))
    options = _get_object(config, "DriverOpts")
    return Attachment(
        network_id=reference,
        addresses=tuple(address for address in addresses if isinstance(address, str) and address),
        aliases=_strings(config.get("Aliases")),
        driver_opts={key: str(value) for key, value in options.items() if not key.startswith(OPTION_PREFIX)},
    )


def find_attachment(
    standalone: StandaloneContainer, local_networks: Mapping[str, LocalNetwork], reference: str
) -> Attachment | None:
    """The guest's place in the network that was called so: by id, name, or the beginning of its id, which the
    leader found to be no other's."""
    by_name = [
        network for network in standalone.networks if reference == local_networks[network.network_id].name
    ]
    by_id_prefix = [network for network in standalone.networks if network.network_id.startswith(reference)]
    return next(iter(by_name + by_id_prefix), None)


def endpoint_config(
    config: Json,
    standalone: StandaloneContainer,
    one: Attachment,
    network: LocalNetwork,
    *,
    isolated: bool,
    servers: str | None = None,
) -> Json:
    """The endpoint as the Engine is to get it: its address comes from our driver, which is told of it.
    `servers`: see SERVERS; None where the user asked for none."""
    options = dict(build_connection(standalone.id, one, network, isolated=isolated).options)
    if one.aliases:
        options[ALIASES_OPTION] = ",".join(one.aliases)
    if servers is not None:
        options[DNS_OPTION] = servers
    retained = {key: value for key, value in config.items() if key not in ("IPAMConfig", "MacAddress")}
    return {**retained, "DriverOpts": options}


def rewrite_create(
    body: Json,
    standalone: StandaloneContainer,
    local_networks: Mapping[str, LocalNetwork],
    cluster_networks: Mapping[str, str],
) -> Json:
    """The create request as the Engine is to get it. `ours`: what the cluster calls the networks (id or
    name), by how they are called in the request."""
    requested = requested_networks(body)
    host = dict(_get_object(body, "HostConfig"))
    user_dns = {key: _strings(host.get(key)) for key in ("Dns", "DnsOptions", "DnsSearch")}
    dns_config = dns_host_config(
        user_dns, [local_networks[network.network_id] for network in standalone.networks]
    )
    servers = (
        ("" if dns_config.get("Dns", ())[1:] else ",".join(user_dns["Dns"])) if user_dns["Dns"] else None
    )
    isolated = len(cluster_networks) == len(requested) and all(
        local_networks[network.network_id].internal for network in standalone.networks
    )
    endpoints: Json = {}
    for reference, config in requested.items():
        found = (
            find_attachment(standalone, local_networks, cluster_networks[reference])
            if reference in cluster_networks
            else None
        )
        if found is None:
            endpoints[reference] = config
            continue
        network = local_networks[found.network_id]
        if host.get("NetworkMode") == reference:
            host["NetworkMode"] = network.name
        endpoints[network.name] = endpoint_config(
            config, standalone, found, network, isolated=isolated, servers=servers
        )
    for name, config in _get_object(_get_object(body, "NetworkingConfig"), "EndpointsConfig").items():
        if name not in requested:
            endpoints[name] = config
    host |= dns_config
    networking = {**_get_object(body, "NetworkingConfig"), "EndpointsConfig": endpoints}
    return {**body, "HostConfig": host, "NetworkingConfig": networking}


def owner_id(inspected: Json) -> str:
    """The guest (or task) that the container is in our networks, "" where it is on none."""
    for _, options in _driver_endpoints(inspected):
        return str(options.get(OPTION_PREFIX + "task", ""))
    return ""


def _driver_endpoints(inspected: Json) -> list[tuple[Json, Json]]:
    """Endpoints of ours with their driver's options."""
    found: list[tuple[Json, Json]] = []
    for item in _get_object(_get_object(inspected, "NetworkSettings"), "Networks").values():
        options = _get_object(item, "DriverOpts") if isinstance(item, dict) else {}
        if OPTION_PREFIX + "network" in options:
            found.append((item, options))
    return found


def rewrite_inspect(inspected: Json) -> bool:
    """Make what the Engine says of a container what users are to see: the cluster's ids of networks, and
    nothing that only our driver is told. Whether anything changed."""
    driver_endpoints = _driver_endpoints(inspected)
    for one, options in driver_endpoints:
        one["NetworkID"] = options[OPTION_PREFIX + "network"]
        one["DriverOpts"] = {
            key: value for key, value in options.items() if not key.startswith(OPTION_PREFIX)
        } or None
    return bool(driver_endpoints)
