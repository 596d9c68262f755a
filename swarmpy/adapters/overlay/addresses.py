"""Conversions between the text and binary forms of IP and MAC addresses."""

from __future__ import annotations

import socket


def pack_ip(address: str) -> tuple[int, bytes]:
    """Family and bytes of an IP address."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    return family, socket.inet_pton(family, address)


def unpack_ip(raw: bytes) -> str:
    """The text of an IP address."""
    return socket.inet_ntop(socket.AF_INET6 if len(raw) == 16 else socket.AF_INET, raw)


def normalize(text: str) -> str:
    """The address, with or without a prefix length, as the kernel's would be written."""
    address, slash, length = text.partition("/")
    return unpack_ip(pack_ip(address)[1]) + slash + length


def sort_key(text: str) -> tuple[int, bytes, int]:
    """Sorts addresses, with or without a prefix length: IPv4 first, then by value."""
    address, _, length = text.partition("/")
    family, raw = pack_ip(address)
    return family, raw, int(length or 0)


def mac_bytes(mac: str) -> bytes:
    """The six bytes."""
    return bytes.fromhex(mac.replace(":", ""))


def mac_text(raw: bytes) -> str:
    """The usual text."""
    return raw.hex(":")
