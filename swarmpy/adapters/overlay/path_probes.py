"""ports.PathProber: ICMP and DNS probes sent from an overlay network's namespace.

An overlay probe is an echo request written directly to the VXLAN device with a local container's addresses.
It follows the same path as that container's traffic, and the remote container's kernel answers it without
help from a daemon. The reply is captured on the VXLAN device. The bridge learns nothing from the request, and
the local container ignores the unsolicited reply.
"""

from __future__ import annotations

import asyncio
import ctypes
import os
import socket
import struct
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

from swarmpy.adapters.linux.descriptors import wait_readable
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import conflicts
from swarmpy.adapters.nftables.engine_rules import EngineRules
from swarmpy.adapters.overlay.naming import VXLAN
from swarmpy.ports import L2Endpoint, NetworkError

_RETRY_INTERVAL = 0.3
"""Seconds between retransmissions."""
_ETH_HLEN, _IPV4, _ICMP = 14, 0x0800, 1
_IP_ICMP_HLEN = 28
_ETH_P_ALL = 3
_SO_ATTACH_FILTER = 26
_ICMP_FILTER = (  # BPF: ICMP over IPv4 only, so that other traffic cannot flood the socket
    (0x28, 0, 0, 12), (0x15, 0, 3, _IPV4), (0x30, 0, 0, 23), (0x15, 0, 1, _ICMP), (0x06, 0, 0, 0xFFFF),
    (0x06, 0, 0, 0),
)  # fmt: skip


class KernelPathProber:
    """Implements ports.PathProber."""

    def __init__(self) -> None:
        self._engine_rules = EngineRules()

    async def probe_overlay(
        self, namespace: str, source: L2Endpoint, targets: Sequence[L2Endpoint], size: int, timeout: float
    ) -> frozenset[L2Endpoint]:
        """Return the targets that answer a ping of `size` bytes sent over the namespace's VXLAN device."""
        return await _run_probe(_ping, namespace, source, tuple(targets), size, timeout)

    async def probe_dns(
        self, namespace: str, addresses: Sequence[str], name: str, timeout: float
    ) -> frozenset[str]:
        """Return the DNS servers among `addresses` that answer a query for `name`."""
        return await _run_probe(_query_dns, namespace, tuple(addresses), name, timeout)

    async def lacks_engine_rules(self, *, fresh: bool) -> bool | None:
        """See ports.PathProber."""
        return await self._engine_rules.are_missing(fresh=fresh)

    async def mesh_blockers(self) -> Sequence[str]:
        """Return the other firewall chains that block the routing mesh. See
        adapters/nftables/conflicts.py.
        """
        try:
            return await asyncio.to_thread(conflicts.find_blocking_chains)
        except (NetworkError, OSError):
            return ()


async def _run_probe(func: Callable[..., frozenset], *args: object) -> frozenset:  # type: ignore[type-arg]  # the element type depends on func
    try:
        return await asyncio.to_thread(func, *args)
    except OSError as error:
        raise NetworkError(f"cannot probe the network: {error.strerror or error}") from None


# ---------------------------------------------------------------- overlay probes


def _ping(
    namespace: str, source_station: L2Endpoint, targets: tuple[L2Endpoint, ...], size: int, timeout: float
) -> frozenset[L2Endpoint]:
    probe_id = int.from_bytes(os.urandom(2))
    frames = {target: build_echo_request(source_station, target, probe_id, size) for target in targets}
    by_address = {socket.inet_aton(target.address): target for target in targets}
    responded: set[L2Endpoint] = set()
    with run_in_netns(namespace, _open_packet_socket) as tap:
        deadline = time.monotonic() + timeout
        next_send = 0.0
        while len(responded) < len(targets) and (now := time.monotonic()) < deadline:
            if now >= next_send:
                next_send = now + _RETRY_INTERVAL
                for one, frame in frames.items():
                    if one not in responded:
                        with suppress(OSError):  # queue full or link down: counts as no reply
                            tap.send(frame)
            if wait_readable(tap.fileno(), min(next_send, deadline) - time.monotonic()):
                source = _echo_reply_source(tap.recv(65535), probe_id)
                if source in by_address:
                    responded.add(by_address[source])
    return frozenset(responded)


def _open_packet_socket() -> socket.socket:
    sock = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    try:
        code = b"".join(struct.pack("HBBI", *item) for item in _ICMP_FILTER)
        buffer = ctypes.create_string_buffer(code)
        program = struct.pack("HL", len(_ICMP_FILTER), ctypes.addressof(buffer))
        sock.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, program)
        sock.bind((VXLAN, _ETH_P_ALL))
    except BaseException:
        sock.close()
        raise
    return sock


def build_echo_request(source: L2Endpoint, target: L2Endpoint, probe_id: int, size: int) -> bytes:
    """Build the Ethernet frame of an echo request whose IP packet is `size` bytes long."""
    ethernet = _mac_bytes(target.mac) + _mac_bytes(source.mac) + struct.pack("!H", _IPV4)
    addresses = socket.inet_aton(source.address) + socket.inet_aton(target.address)
    ip_header = struct.pack("!BBHHHBBH", 0x45, 0, size, 0, 0x4000, 64, _ICMP, 0) + addresses
    packet = ip_header[:10] + struct.pack("!H", _checksum(ip_header)) + ip_header[12:]
    icmp = struct.pack("!BBHHH", 8, 0, 0, probe_id, 1) + bytes(max(0, size - _IP_ICMP_HLEN))
    return ethernet + packet + icmp[:2] + struct.pack("!H", _checksum(icmp)) + icmp[4:]


def _echo_reply_source(frame: bytes, probe_id: int) -> bytes:
    """Return the source address of a reply to our probe, or b"" for any other packet."""
    offset = _ETH_HLEN + (frame[_ETH_HLEN] & 0xF) * 4
    kind, _, _, reply_id = struct.unpack_from("!BBHH", frame.ljust(offset + 6, b"\0"), offset)
    return frame[_ETH_HLEN + 12 : _ETH_HLEN + 16] if kind == 0 and reply_id == probe_id else b""


def _mac_bytes(text: str) -> bytes:
    return bytes.fromhex(text.replace(":", ""))


def _checksum(data: bytes) -> int:
    padded = data + b"\0" * (len(data) % 2)
    total: int = sum(struct.unpack(f"!{len(padded) // 2}H", padded))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return ~total & 0xFFFF


# ---------------------------------------------------------------- DNS probes


def _query_dns(namespace: str, addresses: tuple[str, ...], name: str, timeout: float) -> frozenset[str]:
    probe_id = os.urandom(2)
    labels = b"".join(bytes([len(item)]) + item for item in name.encode().split(b".") if item)
    query = probe_id + struct.pack("!HHHHH", 0x0100, 1, 0, 0, 0) + labels + struct.pack("!BHH", 0, 1, 1)
    responded: set[str] = set()
    for address in addresses:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with run_in_netns(namespace, socket.socket, family, socket.SOCK_DGRAM) as sock:
            sock.settimeout(_RETRY_INTERVAL)
            deadline = time.monotonic() + timeout
            while address not in responded and time.monotonic() < deadline:
                with suppress(OSError):
                    sock.connect((address, 53))
                    sock.send(query)
                    if sock.recv(4096).startswith(probe_id):
                        responded.add(address)
                        break
                    continue
                time.sleep(_RETRY_INTERVAL / 10)  # the error may be immediate: avoid a busy loop
    return frozenset(responded)
