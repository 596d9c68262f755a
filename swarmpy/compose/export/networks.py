"""Conversion of a network to a Compose definition, or to the flags of `network create`."""

from ipaddress import ip_network

from swarmpy.compose.export.source import Json, dig
from swarmpy.compose.scope import omit_empty
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.network import fixed

_VNI_OPTION = "com.docker.network.driver.overlay.vxlanid_list"


def options(network: Json) -> dict[str, str]:
    """Return the driver options, without the VXLAN ID that the cluster allocated."""
    return {key: value for key, value in (network.get("Options") or {}).items() if key != _VNI_OPTION}


def subnets(network: Json) -> list[str]:
    """Return the subnets. The API does not tell those that a user chose from those that were allocated."""
    return [pool["Subnet"] for pool in dig(network, "IPAM", "Config") or () if pool.get("Subnet")]


def definition(network: Json) -> Json | None:
    """Return the network in a stack file, or None if that cannot express it."""
    labels = {key: value for key, value in (network.get("Labels") or {}).items() if key != NAMESPACE_LABEL}
    labels.pop(fixed.RESERVED_LABEL, None)  # a deployment derives it from the services
    if (
        network.get("Driver") != "overlay"
        or _flags_beyond_compose(network)
        or "<<" in labels | options(network)
    ):
        return None
    return omit_empty(
        driver_opts=options(network),
        attachable=network.get("Attachable"),
        internal=network.get("Internal"),
        ipam=omit_empty(config=[{"subnet": subnet} for subnet in subnets(network)]),
        labels=labels,
    )


def flags(network: Json) -> list[str]:
    """Return the flags of `network create`, except for labels."""
    result = [f"--driver={network['Driver']}"]
    result += [f"--{key.lower()}" for key in ("Attachable", "Internal") if network.get(key)]
    if origin := dig(network, "ConfigFrom", "Network"):  # which has the addresses and options of each node
        return [*result, "--scope=swarm", f"--config-from={origin}"]
    result += [f"--subnet={subnet}" for subnet in subnets(network)]
    result += [f"--opt={key}={value}" for key, value in options(network).items()]
    return result + _flags_beyond_compose(network)


def _flags_beyond_compose(network: Json) -> list[str]:
    ipam = network.get("IPAM") or {}
    result = [] if network.get("Driver") == "overlay" else ["--scope=swarm"]
    if network.get("EnableIPv6"):
        result.append("--ipv6")
    if network.get("EnableIPv4") is False and network.get("EnableIPv6"):
        result.append("--ipv4=false")
    if ipam.get("Driver") not in (None, "", "default"):
        result.append(f"--ipam-driver={ipam['Driver']}")
    result += [f"--ipam-opt={key}={value}" for key, value in (ipam.get("Options") or {}).items()]
    for pool in ipam.get("Config") or ():
        if pool.get("IPRange"):
            result.append(f"--ip-range={pool['IPRange']}")
        if pool.get("Gateway") and pool["Gateway"] != _first_host(pool.get("Subnet", "")):
            result.append(f"--gateway={pool['Gateway']}")
        result += [f"--aux-address={key}={ip}" for key, ip in (pool.get("AuxiliaryAddresses") or {}).items()]
    return result


def _first_host(subnet: str) -> str:
    try:
        return str(ip_network(subnet, strict=False)[1])
    except ValueError, IndexError:
        return ""
