"""The encoding of sock_diag(7) requests for IP sockets, and of the addresses in their replies."""

import socket
import struct
from ipaddress import IPv6Address

BY_FAMILY, DESTROY = 20, 21
_REQUEST = struct.Struct("=BB2xI48s")
"""struct inet_diag_req_v2."""


def request(family: int, protocol: int, states: int, identity: bytes = b"") -> bytes:
    """Encode a request. `states` is a bit mask, and `identity` is one socket's inet_diag_sockid."""
    return _REQUEST.pack(family, protocol, states, identity)


def format_address(family: int, packed: bytes) -> str:
    """Return the address as text. An IPv4 address of an IPv6 socket is given as IPv4."""
    if family == socket.AF_INET:
        return socket.inet_ntoa(packed[:4])
    address = IPv6Address(packed)
    return str(address.ipv4_mapped or address)
