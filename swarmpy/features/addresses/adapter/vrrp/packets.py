"""The packets of a survey: ARP (RFC 826), neighbour discovery (RFC 4861) and VRRP (RFC 5798). Pure.

Addresses are in network byte order. The parsers accept any bytes.
"""

from typing import NamedTuple

_ARP_FOR_IPV4 = bytes.fromhex("0001 0800 06 04")
_ARP_REQUEST = b"\x00\x01"
_SOLICITATION = 135
_ADVERTISEMENT = 136
_SOURCE_MAC_OPTION = b"\x01\x01"
_TARGET_MAC_OPTION = b"\x02\x01"
_VRRP_HEADER_BYTES = 8


class Advertisement(NamedTuple):
    """A VRRP advertisement. swarmpy's own have one address."""

    router_id: int
    first_address: bytes


def arp_request(mac: bytes, source: bytes, target: bytes) -> bytes:
    """Return the request for who has `target`."""
    return _ARP_FOR_IPV4 + _ARP_REQUEST + mac + source + bytes(6) + target


def arp_owner(packet: bytes, target: bytes) -> str:
    """Return the MAC address of an ARP packet's sender if that has `target`, and otherwise ""."""
    if packet.startswith(_ARP_FOR_IPV4) and packet[14:18] == target:
        return packet[8:14].hex(":")
    return ""


def solicited_group(target: bytes) -> bytes:
    """Return the multicast group that the owner of an IPv6 address listens to."""
    return bytes.fromhex("ff02 0000 0000 0000 0000 0001 ff") + target[-3:]


def solicitation(mac: bytes, target: bytes) -> bytes:
    """Return the ICMPv6 message that asks who has `target`. The kernel fills in the checksum."""
    return bytes([_SOLICITATION]) + bytes(7) + target + _SOURCE_MAC_OPTION + mac


def neighbour_owner(message: bytes, target: bytes) -> str:
    """Return the MAC address that an ICMPv6 message gives for `target`, or "" if it gives none."""
    if message[8:24] != target or message[0] != _ADVERTISEMENT:
        return ""
    for offset in range(24, len(message) - 7, 8):  # options are multiples of 8 bytes long
        if message.startswith(_TARGET_MAC_OPTION, offset):
            return message[offset + 2 : offset + 8].hex(":")
    return ""


def vrrp_advertisement(packet: bytes, version: int) -> Advertisement | None:
    """Parse what a raw socket of this IP version has received. In IPv4 that includes the IP header."""
    size = 4 if version == 4 else 16
    if version == 4 and packet:
        packet = packet[4 * (packet[0] & 0x0F) :]
    if len(packet) < _VRRP_HEADER_BYTES + size:
        return None
    return Advertisement(packet[1], packet[_VRRP_HEADER_BYTES : _VRRP_HEADER_BYTES + size])
