"""Conversions between the text and binary forms of IP and MAC addresses."""

import socket


def pack_ip(address: str) -> tuple[int, bytes]:
    """Return the address family and packed form of an IP address."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    return family, socket.inet_pton(family, address)


def unpack_ip(raw: bytes) -> str:
    """Format a packed IP address."""
    return socket.inet_ntop(socket.AF_INET6 if len(raw) == 16 else socket.AF_INET, raw)


def normalize(text: str) -> str:
    """Return the canonical form of an address, keeping its prefix length if it has one."""
    address, slash, length = text.partition("/")
    return unpack_ip(pack_ip(address)[1]) + slash + length


def sort_key(text: str) -> tuple[int, bytes, int]:
    """Return a sort key for an address or CIDR: IPv4 first, then by value."""
    address, _, length = text.partition("/")
    family, raw = pack_ip(address)
    return family, raw, int(length or 0)


def mac_bytes(mac: str) -> bytes:
    """Pack a MAC address into six bytes."""
    return bytes.fromhex(mac.replace(":", ""))


def mac_text(raw: bytes) -> str:
    """Format a MAC address as colon-separated hex."""
    return raw.hex(":")
