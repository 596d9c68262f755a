"""Addresses and subnets as texts: what they are, and which lie in which.

What belongs here: reading them, with a memory, since the same few are asked about all the time. What does
not: which are given away (plan/allocator/pools.py).
"""

from __future__ import annotations

import re
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_interface, ip_network

AnyNetwork = IPv4Network | IPv6Network
_INTERFACE = re.compile(r"(?![0-9.]+\Z|localhost\Z|.*[/:\[\]])[!-~]{1,15}")
"""Linux takes more, but whoever writes digits and dots only, brackets or localhost means an address."""


@lru_cache(maxsize=20_000)
def parse(subnet: str) -> AnyNetwork:
    """The subnet. Raises ValueError where it is none or has host bits set."""
    return ip_network(subnet)


def subnet_hint(subnet: str) -> str:
    """What to write instead of a subnet that `parse` refuses."""
    try:
        return (
            f"{strip_prefix(subnet)} is an address inside of {ip_network(subnet, strict=False)}; write that"
        )
    except ValueError:
        return "it should be an address and a length, like 10.20.0.0/24 or fd00:20::/64"


def strip_prefix(cidr: str) -> str:
    """The address without its prefix length."""
    return cidr.partition("/")[0]


def overlaps(left: str, right: str) -> bool:
    """Whether two subnets share an address."""
    first, second = parse(left), parse(right)
    # Of different versions: nothing to compare.
    return first.version == second.version and first.overlaps(second)


@lru_cache(maxsize=20_000)
def in_subnet(address: str, subnet: str) -> bool:
    """Whether the address (with or without prefix length) lies in the subnet."""
    ip = ip_interface(address).ip
    net = parse(subnet)
    return ip.version == net.version and ip in net


def is_interface(name: str) -> bool:
    """Whether that is a network interface's name, and neither an address nor a mistyped one."""
    return _INTERFACE.fullmatch(name) is not None


def offset(address: str, subnet: str) -> int:
    """How far an address (without prefix length) is from the beginning of its subnet."""
    return int(ip_address(address)) - int(parse(subnet).network_address)
