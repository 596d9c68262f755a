"""Overlay probes on a packet socket. Blocking.

A probe is written directly to the VXLAN device with a local endpoint's addresses. It follows the same path as
that endpoint's traffic, and the target's kernel answers it without help from a daemon. The reply is captured
on the VXLAN device. The bridge learns nothing from the request, and the local endpoint ignores the reply.

A SYN leaves its checksum to the network card, as real TCP segments do. Some cards get that wrong inside
VXLAN, which no ping shows.
"""

import ctypes
import os
import select
import socket
import struct
import time
from collections.abc import Collection, Sequence
from contextlib import ExitStack, suppress

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.overlay.addresses import mac_bytes
from swarmpy.adapters.overlay.naming import VXLAN
from swarmpy.model.network.dataplane import TCP_PROBE, OverlayProbe
from swarmpy.ports import NetworkError

RETRY_INTERVAL = 0.3
"""Seconds between retransmissions."""
_PORT = 1
"""Nothing is expected to listen here, so a SYN costs its target one reset."""
_ETH_HLEN, _IP_HLEN, _ICMP_HLEN, _TCP_HLEN = 14, 20, 8, 20
_IPV4, _ICMP, _TCP = 0x0800, 1, 6
_ETH_P_ALL = 3
_SO_ATTACH_FILTER = 26
_SOL_PACKET, _PACKET_VNET_HDR = 263, 15
_VNET_HEADER = struct.Struct("=BBHHHH")
_NO_OFFLOAD = bytes(_VNET_HEADER.size)
_TCP_CHECKSUM_OFFLOAD = _VNET_HEADER.pack(1, 0, 0, 0, _ETH_HLEN + _IP_HLEN, 16)
_REPLY = struct.Struct(f"!{_VNET_HEADER.size + _ETH_HLEN}x9xB2x4s4x4xII")
"""The protocol, the source address, an echo's identifier and sequence number, and TCP's acknowledgement."""
_REPLY_FILTER = (  # BPF, so that other traffic cannot flood the socket
    (0x28, 0, 0, 12), (0x15, 0, 8, _IPV4), (0x30, 0, 0, 23),
    (0x15, 0, 2, _ICMP), (0x30, 0, 0, 34), (0x15, 3, 4, 0),  # an echo reply
    (0x15, 0, 3, _TCP), (0x28, 0, 0, 34), (0x15, 0, 1, _PORT),  # or a segment from _PORT
    (0x06, 0, 0, 0xFFFF), (0x06, 0, 0, 0),
)  # fmt: skip
_MAX_READS = 2000
"""Frames read from a socket before the deadline is checked again."""


def exchange(probes: Sequence[OverlayProbe], timeout: float) -> dict[OverlayProbe, bool]:
    """Return whether each probe that could be sent was answered. If none could, raise the reason."""
    with ExitStack() as stack:
        taps = _open_taps({probe.namespace for probe in probes}, stack)
        sendable = [probe for probe in probes if probe.namespace in taps]
        pending = dict(enumerate(sendable, int.from_bytes(os.urandom(4)) // 2))
        for _ in range(max(1, round(timeout / RETRY_INTERVAL))):
            for number, probe in pending.items():
                with suppress(OSError):  # queue full or link down: counts as no reply
                    taps[probe.namespace].send(_build_frame(probe, number))
            _await_replies(taps.values(), pending)
    return dict.fromkeys(sendable, True) | dict.fromkeys(pending.values(), False)


def _open_taps(namespaces: Collection[str], stack: ExitStack) -> dict[str, socket.socket]:
    taps: dict[str, socket.socket] = {}
    for count, namespace in enumerate(namespaces, 1):
        try:
            taps[namespace] = stack.enter_context(run_in_netns(namespace, _open_packet_socket))
        except NetworkError, OSError:
            if count == len(namespaces) and not taps:
                raise
    return taps


def _open_packet_socket() -> socket.socket:
    sock = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    try:
        code = b"".join(struct.pack("HBBI", *item) for item in _REPLY_FILTER)
        buffer = ctypes.create_string_buffer(code)
        program = struct.pack("HL", len(_REPLY_FILTER), ctypes.addressof(buffer))
        sock.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, program)
        sock.setsockopt(_SOL_PACKET, _PACKET_VNET_HDR, 1)
        sock.setblocking(False)
        sock.bind((VXLAN, _ETH_P_ALL))
    except BaseException:
        sock.close()
        raise
    return sock


def _await_replies(taps: Collection[socket.socket], pending: dict[int, OverlayProbe]) -> None:
    """Remove from `pending` what is answered within RETRY_INTERVAL, or during a stall that outlasts it."""
    poller = select.poll()
    for tap in taps:
        poller.register(tap, select.POLLIN)
    deadline = time.monotonic() + RETRY_INTERVAL
    remaining = RETRY_INTERVAL
    while pending and remaining > 0:
        poller.poll(1000 * remaining)
        remaining = deadline - time.monotonic()
        for tap in taps:
            with suppress(OSError):  # usually EAGAIN
                for _ in range(_MAX_READS):
                    frame = tap.recv(_REPLY.size).ljust(_REPLY.size, b"\0")
                    protocol, source, echoed, acknowledged = _REPLY.unpack(frame)
                    number = echoed if protocol == _ICMP else acknowledged - 1
                    if number in pending and pending[number].target.address == socket.inet_ntoa(source):
                        del pending[number]


def _build_frame(probe: OverlayProbe, number: int) -> bytes:
    addresses = socket.inet_aton(probe.source.address) + socket.inet_aton(probe.target.address)
    if probe.size == TCP_PROBE:
        offload, protocol = _TCP_CHECKSUM_OFFLOAD, _TCP
        partial_sum = ~_checksum(addresses + struct.pack("!HH", _TCP, _TCP_HLEN)) & 0xFFFF
        port = 0x8000 | number & 0x7FFF
        payload = struct.pack("!HHIIBBHHH", port, _PORT, number, 0, 0x50, 0x02, 1024, partial_sum, 0)
    else:
        offload, protocol = _NO_OFFLOAD, _ICMP
        checksum = _checksum(struct.pack("!BBHI", 8, 0, 0, number))
        padding = bytes(max(0, probe.size - _IP_HLEN - _ICMP_HLEN))
        payload = struct.pack("!BBHI", 8, 0, checksum, number) + padding
    ethernet = mac_bytes(probe.target.mac) + mac_bytes(probe.source.mac) + struct.pack("!H", _IPV4)
    start = struct.pack("!BBHHHBB", 0x45, 0, _IP_HLEN + len(payload), 0, 0x4000, 64, protocol)
    return offload + ethernet + start + struct.pack("!H", _checksum(start + addresses)) + addresses + payload


def _checksum(data: bytes) -> int:
    padded = data + b"\0" * (len(data) % 2)
    total: int = sum(struct.unpack(f"!{len(padded) // 2}H", padded))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return ~total & 0xFFFF
