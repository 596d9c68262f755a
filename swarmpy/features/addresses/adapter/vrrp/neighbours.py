"""Surveys a link: who answers for an address, and whose VRRP advertisements arrive.

It asks by ARP or neighbour discovery, which even a machine with a firewall must answer. Advertisements are
read from a raw IP socket, behind the node's own firewall, so the survey hears what keepalived would.
"""

import asyncio
import ipaddress
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from typing import Any

from swarmpy.features.addresses.adapter.vrrp import packets
from swarmpy.features.addresses.port.vrrp import Link
from swarmpy.model.network.floating import Survey

REQUESTS = 3
REQUEST_INTERVAL = 0.5
MAX_PACKETS = 500
"""The most packets that are read from a socket after each request."""
MAX_OWNERS = 4
_ETH_P_ARP = 0x0806
_IPPROTO_VRRP = 112
_BROADCAST = b"\xff" * 6


async def survey(address: str, link: Link) -> Survey:
    """Return what the link shows within 1.5 s, which exceeds the time between advertisements."""
    target = ipaddress.ip_address(address)
    family = socket.AF_INET if target.version == 4 else socket.AF_INET6
    owner_in = packets.arp_owner if target.version == 4 else packets.neighbour_owner
    owners = set[str]()
    advertisers = set[str]()
    router_ids = set[int]()
    with ExitStack() as stack:
        vrrp = _raw_socket(stack, family, _IPPROTO_VRRP, link)
        answers, ask, own_mac = _open_questions(stack, target.packed, family, link)
        for _ in range(REQUESTS):
            ask()
            await asyncio.sleep(REQUEST_INTERVAL)
            owners.update(owner_in(packet, target.packed) for packet, _ in _received(answers))
            for packet, sender in _received(vrrp):
                if advertisement := packets.vrrp_advertisement(packet, target.version):
                    router_ids.add(advertisement.router_id)
                    if advertisement.first_address == target.packed:
                        advertisers.add(sender[0].partition("%")[0])
    return Survey(
        source=link.source,
        subnet=link.subnet,
        answered_by=tuple(sorted(owners - {"", own_mac})[:MAX_OWNERS]),
        advertised_by=tuple(sorted(advertisers)),
        router_ids=tuple(sorted(router_ids)),
    )


def _open_questions(
    stack: ExitStack, target: bytes, family: int, link: Link
) -> tuple[socket.socket, Callable[[], object], str]:
    """Return the socket that gets the answers, a function that sends one request, and the link's MAC."""
    arp = stack.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
    arp.bind((link.interface, _ETH_P_ARP))
    mac: bytes = arp.getsockname()[4]
    if family == socket.AF_INET:
        request = packets.arp_request(mac, socket.inet_aton(link.source), target)
        return arp, lambda: arp.sendto(request, (link.interface, _ETH_P_ARP, 0, 0, _BROADCAST)), mac.hex(":")
    icmp = _raw_socket(stack, family, socket.IPPROTO_ICMPV6, link)
    icmp.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)  # receivers drop any other value
    group = socket.inet_ntop(family, packets.solicited_group(target))
    return icmp, lambda: icmp.sendto(packets.solicitation(mac, target), (group, 0)), mac.hex(":")


def _raw_socket(stack: ExitStack, family: int, protocol: int, link: Link) -> socket.socket:
    sock = stack.enter_context(socket.socket(family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, protocol))
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, link.interface.encode())
    return sock


def _received(sock: socket.socket) -> Iterator[tuple[bytes, Any]]:
    with suppress(BlockingIOError):
        for _ in range(MAX_PACKETS):
            yield sock.recvfrom(256)
