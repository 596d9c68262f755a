"""Pure rewriting of container endpoint JSON between the client's view and the Engine's."""

from collections.abc import Mapping
from typing import Any

from swarmpy.api.errors import HttpError
from swarmpy.model.objects import Attachment, StandaloneContainer
from swarmpy.plan.agent.network import private_networks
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
    """Return the endpoint configs of a create request by network: NetworkMode first, built-in networks
    omitted.
    """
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
    """Convert an endpoint config to an attachment request. Raises HttpError if it sets a MAC address."""
    if config.get("MacAddress"):
        raise HttpError(
            400,
            f"cannot set a MAC address on overlay network {reference}: the cluster assigns it; omit "
            "--mac-address",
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
    """Return the container's attachment by network name, ID or ID prefix.

    The leader has already checked that a prefix is unambiguous.
    """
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
    """Return the endpoint config for the Engine, with the address passed to the swarmpy driver as an option.

    `servers` is the value of DNS_OPTION, or None if the user set no DNS servers.
    """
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
    """Rewrite a create request for the Engine.

    `cluster_networks` maps the network references in the request to cluster network IDs or names.
    """
    requested = requested_networks(body)
    host = dict(_get_object(body, "HostConfig"))
    user_dns = {key: _strings(host.get(key)) for key in ("Dns", "DnsOptions", "DnsSearch")}
    dns_config = dns_host_config(
        user_dns, [local_networks[network.network_id] for network in standalone.networks]
    )
    servers = None
    if user_dns["Dns"]:
        servers = "" if len(dns_config.get("Dns", ())) > 1 else ",".join(user_dns["Dns"])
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
    """Return the container's standalone container ID or task ID, or "" if it is on no cluster network."""
    for _, options in _driver_endpoints(inspected):
        return str(options.get(OPTION_PREFIX + "task", ""))
    return ""


def _driver_endpoints(inspected: Json) -> list[tuple[Json, Json]]:
    """Return (endpoint, driver options) for each endpoint on a cluster network."""
    found: list[tuple[Json, Json]] = []
    for item in _get_object(_get_object(inspected, "NetworkSettings"), "Networks").values():
        options = _get_object(item, "DriverOpts") if isinstance(item, dict) else {}
        if OPTION_PREFIX + "network" in options:
            found.append((item, options))
    return found


def rewrite_inspect(inspected: Json) -> bool:
    """Substitute cluster network IDs and names, and remove internal driver options, in place. Return whether
    it changed.
    """
    rename_private_networks(inspected)
    driver_endpoints = _driver_endpoints(inspected)
    for one, options in driver_endpoints:
        one["NetworkID"] = options[OPTION_PREFIX + "network"]
        one["DriverOpts"] = {
            key: value for key, value in options.items() if not key.startswith(OPTION_PREFIX)
        } or None
    return bool(driver_endpoints)


def rename_private_networks(inspected: Json) -> None:
    """Give a task's private Engine networks the names of their cluster networks, in place."""
    ours = [endpoint for endpoint, _ in _driver_endpoints(inspected)]
    networks = _get_object(_get_object(inspected, "NetworkSettings"), "Networks")
    host = _get_object(inspected, "HostConfig")
    for name in list(networks):
        if private_networks.task_of(name) and networks[name] in ours:
            networks[private_networks.cluster_name(name)] = networks.pop(name)
            if host.get("NetworkMode") == name:
                host["NetworkMode"] = private_networks.cluster_name(name)
