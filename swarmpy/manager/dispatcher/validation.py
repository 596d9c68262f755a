"""Validation of addresses reported by nodes, which are programmed into every node's kernel."""

import ipaddress


def usable_address(text: str) -> str:
    """Return the canonical form of an IP address that other nodes can send to, or "" for anything else.

    An address with a zone (fe80::1%eth0) is rejected because it is only meaningful on one host.
    """
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return ""
    unusable = (
        "%" in text
        or address.is_unspecified
        or address.is_loopback
        or address.is_multicast
        or address == ipaddress.ip_address("255.255.255.255")
    )
    return "" if unusable else str(address)


def resolve_node_address(advertised: str, peer_address: str, known: str) -> str:
    """Return `advertised` if it is usable, otherwise `peer_address`.

    `known` is preferred to a loopback peer address: a manager without a network connects to itself over
    loopback.
    """
    if usable_address(advertised):
        return usable_address(advertised)
    return known if known and ipaddress.ip_address(peer_address).is_loopback else peer_address
