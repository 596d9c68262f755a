"""What nodes say of themselves, before it is believed: it ends up in every node's kernel.

What belongs here: checks of single values. What does not: who may say them (pki/authorization.py).
"""

from __future__ import annotations

import ipaddress


def usable_address(text: str) -> str:
    """The IP address, in its usual form, if it is one that other nodes could send to, else "". With a zone
    (fe80::1%eth0) it means something on one machine only."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return ""
    unusable = (
        "%" in text or address.is_unspecified or address.is_loopback or address.is_multicast
        or address == ipaddress.ip_address("255.255.255.255")
    )  # fmt: skip
    return "" if unusable else str(address)


def resolve_node_address(advertised: str, peer_address: str, known: str) -> str:
    """Where a node is, by what it says, what its connection shows, and what was known: a manager that has no
    network at the moment comes to itself by loopback."""
    if usable_address(advertised):
        return usable_address(advertised)
    return known if known and ipaddress.ip_address(peer_address).is_loopback else peer_address
