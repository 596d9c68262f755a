"""Handlers for `swarmpy network`, covering both cluster and node-local networks.

The daemon treats a network with driver overlay or scope swarm as a cluster network and passes all others to
the Engine.
"""

import re
import sys
from typing import Any
lazy from ipaddress import ip_interface, ip_network

from swarmpy.cli.format.human import format_timestamp, natural_sort_key, short_id
from swarmpy.cli.format.output import echo, print_inspect, print_list, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.cli.parser.values import parse_key_values
from swarmpy.client.api import ApiError, Client, filter_query, path_segment

_HEADERS = {
    "ID": "NETWORK ID",
    "Name": "NAME",
    "Driver": "DRIVER",
    "Scope": "SCOPE",
    "IPv4": "IPV4",
    "IPv6": "IPV6",
    "Internal": "INTERNAL",
    "Label": lambda label: label,
    "Labels": "LABELS",
    "CreatedAt": "CREATED AT",
}
_DEFAULT_COLUMNS = ("ID", "Name", "Driver", "Scope")
_CONFIRM_PROMPT = "Are you sure you want to continue? [y/N] "
_INGRESS_WARNING = (
    "WARNING! Before removing the routing-mesh network, make sure all the nodes in your swarm run the same "
    "swarmpy version. Otherwise, removal may not be effective and functionality of newly create ingress "
    "networks will be impaired.\n"
)
_PRUNE_WARNING = "WARNING! This will remove all custom networks not used by at least one container.\n"
_UTC_OFFSET = re.compile(r"([+-]\d\d):(\d\d)\Z")


def _confirm(prompt: str) -> bool:
    """Prompt for confirmation. Anything but "y" means no."""
    sys.stdout.write(prompt + _CONFIRM_PROMPT)
    sys.stdout.flush()
    return sys.stdin.readline().strip().lower() == "y"


def _format_created(text: str) -> str:
    """Format a timestamp as Go does, keeping the daemon's time zone."""
    offset = _UTC_OFFSET.search(text)
    zone = "{0}{1} {0}{1}".format(*offset.groups()) if offset else "+0000 UTC"
    return format_timestamp(text).replace("+0000 utc", zone)


def _row(network: dict[str, Any], trunc: bool) -> dict[str, Any]:
    labels = network.get("Labels") or {}
    return {
        "ID": short_id(network["Id"]) if trunc else network["Id"],
        "Name": network.get("Name", ""),
        "Driver": network.get("Driver", ""),
        "Scope": network.get("Scope", ""),
        **{
            column: "true" if network.get(field) else "false"
            for column, field in (("IPv4", "EnableIPv4"), ("IPv6", "EnableIPv6"), ("Internal", "Internal"))
        },
        "Label": lambda label: labels.get(label, ""),
        "Labels": ",".join(f"{key}={labels[key]}" for key in sorted(labels)),
        "CreatedAt": _format_created(network.get("Created", "")),
    }


def ls(parsed: ParsedArgs) -> int:
    """List networks, sorted by name."""
    networks = Client(parsed.host).get("/networks", **filter_query(parsed.get_list("filter")))
    rows = [_row(network, trunc=not parsed.get_bool("no-trunc")) for network in networks]
    rows.sort(key=lambda row: natural_sort_key(row["Name"]))
    print_list(
        rows, _HEADERS, _DEFAULT_COLUMNS, format_=parsed.get_str("format"), quiet=parsed.get_bool("quiet")
    )
    return 0


def inspect(parsed: ParsedArgs) -> int:
    """Inspect networks. --verbose adds their services, VIPs and tasks."""
    client = Client(parsed.host)
    query = {"verbose": "true"} if parsed.get_bool("verbose") else {}
    return print_inspect(
        parsed.args,
        lambda reference: client.get(f"/networks/{path_segment(reference)}", **query),
        parsed.get_str("format"),
    )


def create(parsed: ParsedArgs) -> int:
    """Create a network and print its ID."""
    body: dict[str, Any] = {
        "Name": parsed.args[0],
        "Driver": parsed.get_str("driver", "bridge"),
        "Scope": parsed.get_str("scope"),
        "IPAM": {
            "Driver": parsed.get_str("ipam-driver", "default"),
            "Options": parse_key_values(parsed.get_list("ipam-opt")),
            "Config": build_ipam_config(parsed),
        },
        **{
            field: parsed.get_bool(flag)
            for flag, field in (
                ("internal", "Internal"),
                ("attachable", "Attachable"),
                ("ingress", "Ingress"),
                ("config-only", "ConfigOnly"),
            )
        },
        "ConfigFrom": {"Network": parsed.get_str("config-from")} if parsed.get_str("config-from") else None,
        "Options": parse_key_values(parsed.get_list("opt")),
        "Labels": parse_key_values(parsed.get_list("label")),
    }
    for flag, field in (("ipv4", "EnableIPv4"), ("ipv6", "EnableIPv6")):
        if parsed.has(flag):
            body[field] = parsed.get_bool(flag)
    response = Client(parsed.host).call("POST", "/networks/create", body)
    if response.get("Warning"):
        warn(f"WARNING: {response['Warning']}")
    echo(response["Id"])
    return 0


def build_ipam_config(parsed: ParsedArgs) -> list[dict[str, Any]]:
    """Build the IPAM config: each subnet with its IP range, gateway and auxiliary addresses.

    Raises CommandError for a value that matches no subnet.
    """
    requested = parsed.get_list("subnet")
    ranges = parsed.get_list("ip-range")
    gateways = parsed.get_list("gateway")
    if len(requested) < len(ranges) or len(requested) < len(gateways):
        raise CommandError("every ip-range or gateway must have a corresponding subnet")
    configs: dict[str, dict[str, Any]] = {}
    for subnet in requested:
        if any(_subnet_contains(subnet, other) or _subnet_contains(other, subnet) for other in configs):
            raise CommandError("multiple overlapping subnet configuration is not supported")
        configs[subnet] = {"Subnet": subnet}
    for text in ranges:
        try:
            ip_network(text, strict=False)
        except ValueError:
            raise CommandError(f"invalid CIDR address: {text}") from None
        _assign_to_subnet(configs, text, "range", "ranges", "on", "IPRange")
    for text in gateways:
        _assign_to_subnet(configs, text, "gateway", "gateways", "for", "Gateway")
    for key, address in parse_key_values(parsed.get_list("aux-address")).items():
        if not key or not address:
            raise CommandError(
                f'invalid aux-address "{key}{"=" if not key else ""}{address}": use NAME=ADDRESS'
            )
        matching_subnet = next((config for config in configs if _subnet_contains(config, address)), None)
        if matching_subnet is None:
            raise CommandError(f"no matching subnet for aux-address {address}")
        configs[matching_subnet].setdefault("AuxiliaryAddresses", {})[key] = address
    return list(configs.values())


def _assign_to_subnet(
    configs: dict[str, dict[str, Any]], text: str, singular: str, plural: str, preposition: str, field: str
) -> None:
    """Assign an IP range or gateway to its subnet. The error messages match Docker's."""
    matching_subnet = next((config for config in configs if _subnet_contains(config, text)), None)
    if matching_subnet is None:
        raise CommandError(f"no matching subnet for {singular} {text}")
    if field in configs[matching_subnet]:
        raise CommandError(
            f"cannot configure multiple {plural} ({text}, {configs[matching_subnet][field]}) "
            f"{preposition} the same subnet ({matching_subnet})"
        )
    configs[matching_subnet][field] = text


def _subnet_contains(subnet: str, other: str) -> bool:
    """Return whether the address or network `other` starts in `subnet`.

    Unparsable input yields False and is left for the daemon to validate.
    """
    try:
        return ip_interface(other).ip in ip_network(subnet, strict=False)
    except ValueError:
        return False


def remove(parsed: ParsedArgs) -> int:
    """Remove networks, continuing after failures. Prompts before removing the ingress network."""
    client = Client(parsed.host)
    failures = 0
    for reference in parsed.args:
        path = f"/networks/{path_segment(reference)}"
        try:
            ingress = bool(client.get(path).get("Ingress"))
        except ApiError:
            ingress = False  # the DELETE below reports the error
        if ingress and not _confirm(_INGRESS_WARNING):
            continue
        try:
            client.call("DELETE", path)
            echo(reference)
        except ApiError as error:
            if not (parsed.get_bool("force") and error.status == 404):
                warn(error.message)
                failures += 1
    return 1 if failures else 0


def prune(parsed: ParsedArgs) -> int:
    """Remove unused networks."""
    if not parsed.get_bool("force") and not _confirm(_PRUNE_WARNING):
        return 0
    query = filter_query(parsed.get_list("filter"))
    response = Client(parsed.host).call("POST", "/networks/prune", query=query)
    deleted = response.get("NetworksDeleted") or []
    if deleted:
        echo("Deleted Networks:")
        for name in deleted:
            echo(name)
        echo("")
    return 0


def connect(parsed: ParsedArgs) -> int:
    """Connect a container on this node to a network."""
    options = parsed.get_list("driver-opt")
    if any("=" not in option for option in options):
        raise CommandError("invalid key/value pair format in driver options")
    addresses = {
        "IPv4Address": parsed.get_str("ip"),
        "IPv6Address": parsed.get_str("ip6"),
        "LinkLocalIPs": parsed.get_list("link-local-ip"),
    }
    endpoint = {
        "IPAMConfig": {key: value for key, value in addresses.items() if value},
        "Links": parsed.get_list("link") or None,
        "Aliases": parsed.get_list("alias"),
        "DriverOpts": parse_key_values(options),
        "GwPriority": parsed.values.get("gw-priority", 0),
    }
    body = {"Container": parsed.args[1], "EndpointConfig": endpoint}
    Client(parsed.host).call("POST", f"/networks/{path_segment(parsed.args[0])}/connect", body)
    return 0


def disconnect(parsed: ParsedArgs) -> int:
    """Disconnect a container on this node from a network."""
    body = {"Container": parsed.args[1], "Force": parsed.get_bool("force")}
    Client(parsed.host).call("POST", f"/networks/{path_segment(parsed.args[0])}/disconnect", body)
    return 0
