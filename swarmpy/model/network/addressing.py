"""Parsing and comparison of IP addresses and subnets given as strings.

Results are cached, because the same few subnets are parsed repeatedly.
"""

import re
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_interface, ip_network

AnyNetwork = IPv4Network | IPv6Network
_INTERFACE = re.compile(r"(?![0-9.]+\Z|localhost\Z|.*[/:\[\]])[!-~]{1,15}")
"""Stricter than Linux: brackets, "localhost" and names made of only digits and dots indicate an address."""


@lru_cache(maxsize=20_000)
def parse(subnet: str) -> AnyNetwork:
    """Parse a CIDR subnet. Raises ValueError if it is invalid or has host bits set."""
    return ip_network(subnet)


def subnet_hint(subnet: str) -> str:
    """Suggest a correction for a subnet that `parse` rejects."""
    try:
        return f"{strip_prefix(subnet)} has host bits set; use {ip_network(subnet, strict=False)}"
    except ValueError:
        return "expected CIDR notation, such as 10.20.0.0/24 or fd00:20::/64"


def strip_prefix(cidr: str) -> str:
    """Return the address without its prefix length."""
    return cidr.partition("/")[0]


def overlaps(left: str, right: str) -> bool:
    """Return whether two subnets overlap."""
    first = parse(left)
    second = parse(right)
    # Subnets of different IP versions cannot be compared.
    return first.version == second.version and first.overlaps(second)


@lru_cache(maxsize=20_000)
def in_subnet(address: str, subnet: str) -> bool:
    """Return whether `address` (with or without a prefix length) is in `subnet`."""
    ip = ip_interface(address).ip
    net = parse(subnet)
    return ip.version == net.version and ip in net


def is_interface(name: str) -> bool:
    """Return whether `name` is an interface name rather than a valid or mistyped address."""
    return _INTERFACE.fullmatch(name) is not None


def offset(address: str, subnet: str) -> int:
    """Return the offset of `address` (without a prefix length) from the start of `subnet`."""
    return int(ip_address(address)) - int(parse(subnet).network_address)


def is_ip(text: str) -> bool:
    """Return whether `text` is an IPv4 or IPv6 address."""
    try:
        ip_address(text)
    except ValueError:
        return False
    return True
