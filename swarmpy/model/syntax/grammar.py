"""Parsers for values that command-line flags and Compose files share, such as sizes, ports and images.

Each raises ValueError with the message of the docker CLI. Slow imports are deferred, so the CLI starts fast.
"""

import re
from typing import Any
lazy from fractions import Fraction
lazy from ipaddress import ip_address as parse_ip

from swarmpy.model.limits import MAX_PORTS
lazy from swarmpy.model.network.addressing import is_interface

_SIZE = re.compile(r"([0-9]+(?:\.[0-9]+)*) ?([kKmMgGtTpP])?[iI]?[bB]?\Z")
_RATIONAL = re.compile(r"[+-]?(?:[0-9]+/[0-9]+|[0-9]*(?:\.[0-9]*)?(?:[eE][+-]?[0-9]{1,3})?)")
_POWERS = {"": 0, "k": 1, "m": 2, "g": 3, "t": 4, "p": 5}
_HOST_PORT = re.compile(r"(?:(\[.*\]|[^:\[]*):)?([^:]*)")
_RANGE = re.compile(r"([0-9]{1,1000})(?:-([0-9]{1,1000}))?")
_DOCKER_HUB = re.compile(r"(?:(?:index\.)?docker\.io/)?(?:library/(?=[^/]+\Z))?")
_MAX_PORT_NUMBER = 65535
_INT64 = 2**63
_MAX_LENGTH = 1000
"""Maximum length of a number, in characters. Longer ones are slow to parse."""


def parse_size(text: str) -> int:
    """Parse a size (`512m`, `1.5GiB`, `64`) into bytes. Units are powers of 1024."""
    match = _SIZE.match(text)
    if match is None or match[1].count(".") > 1:
        raise ValueError(f"invalid size: '{text}'")
    number = float(match[1]) * 1024 ** _POWERS[(match[2] or "").lower()]
    if number >= _INT64:
        raise ValueError(f"invalid size: '{text}': value is too large")
    return int(number)


def parse_nano_cpus(text: str) -> int:
    """Parse a CPU count (`0.5`, `2`, `1/4`) into nano-CPUs."""
    try:
        # Limit the exponent: Fraction would expand 1e999999999 in full.
        if len(text) > _MAX_LENGTH or not _RATIONAL.fullmatch(text):
            raise ValueError(text)
        cpus = Fraction(text) * 10**9
    except ValueError, ZeroDivisionError:
        raise ValueError(f"failed to parse {text} as a rational number") from None
    if cpus.denominator != 1:
        raise ValueError("value is too precise")
    if abs(cpus) >= _INT64:
        raise ValueError(f"failed to parse {text}: value is too large")
    return int(cpus)


def parse_ip_address(text: str) -> str:
    """Parse and normalize an IPv4 or IPv6 address."""
    try:
        return str(parse_ip(text.strip()))
    except ValueError:
        raise ValueError(f"IP address is not correctly formatted: {text}") from None


def _parse_port_range(text: str, label: str) -> range:
    match = _RANGE.fullmatch(text)
    if match is None:
        raise ValueError(f"invalid {label}: {text}")
    low = int(match[1])
    high = int(match[2] or match[1])
    if low > high or high > _MAX_PORT_NUMBER:
        raise ValueError(f"invalid {label}: {text}")
    return range(low, high + 1)


def parse_short_port(text: str) -> list[dict[str, Any]]:
    """Parse `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]`, with ranges, into one API PortConfig per port."""
    body, _, protocol = text.partition("/")
    protocol = protocol or "tcp"
    host, _, target = body.rpartition(":")
    if not target:
        raise ValueError(f"no port specified: {text}<empty>")
    targets = _parse_port_range(target, "containerPort")
    split = _HOST_PORT.fullmatch(host)
    if split is None:
        raise ValueError(
            f"invalid port {text}: enclose an IPv6 address in brackets, as in [2001:db8::1]:8080:80"
        )
    host = split[2]
    host_ip = {"HostIP": parse_host_address(split[1])} if split[1] else {}
    published = _parse_port_range(host, "hostPort") if host else range(0)
    if protocol.lower() not in ("tcp", "udp", "sctp"):
        raise ValueError(f"invalid proto: {protocol}")
    if max(len(published), len(targets)) > MAX_PORTS:
        raise ValueError(
            f"cannot publish {max(len(published), len(targets))} ports: the limit is {MAX_PORTS} per "
            "service, because each port adds a rule on every node; publish fewer, or use the host "
            "network"
        )
    if published and len(published) != len(targets) and len(targets) > 1:
        raise ValueError(f"invalid ranges specified for container and host Ports: {target} and {host}")
    if published and len(targets) == 1:
        pairs = [(targets[0], number) for number in published]
    else:
        pairs = list(zip(targets, published or [0] * len(targets), strict=True))
    return [
        {
            "Protocol": protocol.lower(),
            "TargetPort": target_port,
            **({"PublishedPort": published_port} if published_port else {}),
            "PublishMode": "ingress",
            **host_ip,
        }
        for target_port, published_port in pairs
    ]


def parse_host_address(text: str) -> str:
    """Parse a port's bind address: an IP address (brackets optional for IPv6) or an interface name."""
    bracketed = text.startswith("[") and text.endswith("]") and ":" in text
    if is_interface(text):
        return text
    return parse_ip_address(text[1:-1] if bracketed else text)


def short_image(reference: str) -> str:
    """Return an image reference without Docker Hub's prefixes, as the docker CLI stores and displays it."""
    return _DOCKER_HUB.sub("", reference, count=1)


def normalize_capability(name: str) -> str:
    """Return a capability's full name, such as CAP_NET_ADMIN for net_admin."""
    name = name.strip().upper()
    return name if name in ("ALL", "RESET") or name.startswith("CAP_") else f"CAP_{name}"


def merge_capabilities(add: list[str], drop: list[str]) -> tuple[list[str], list[str]]:
    """Return the sorted capabilities to add and to drop. ALL subsumes the others, and add overrides drop."""
    adds = {normalize_capability(name) for name in add}
    drops = {normalize_capability(name) for name in drop}
    if "ALL" in adds:
        adds = {"ALL"}
    if "ALL" in drops:
        drops = {"ALL"}
    return sorted(adds), sorted(drops - (adds if "ALL" not in drops else set()))
