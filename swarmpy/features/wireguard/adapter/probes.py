"""Sockets that test paths: ICMP echoes inside the tunnel, and datagrams outside it. No call blocks."""

import os
import socket
import struct
import time
from collections.abc import Collection
from contextlib import suppress

from swarmpy.model.network.tables import PROBE_PORT
from swarmpy.model.network.tunnels import DEVICE, Echo

_IP_HEADER_SIZE = 20
_ECHO = struct.Struct("!BxH4sQ")
"""ICMP type, checksum, our identifier in the place of identifier and sequence number, and the time in ns."""
_REQUEST, _REPLY = 8, 0
_TIMESPEC = struct.Struct("@ll")
# linux/in.h, asm-generic/socket.h
_IP_MTU_DISCOVER, _PMTUDISC_PROBE, _SO_RCVBUFFORCE, _SO_TIMESTAMPNS = 10, 3, 33, 35
_BUFFER_BYTES, _MAX_READS = 4 << 20, 4096
_PLAIN = struct.Struct("!8sH")
"""A marker that is no valid VXLAN header, and the port that the datagram was sent to."""
_PLAIN_MARKER = b"\0swarmpy"
PLAIN_UDP_LENGTH = 8 + _PLAIN.size


class EchoSocket:
    """A raw ICMP socket. Replies wait in it with the kernel's timestamps, and wake nobody."""

    def __init__(self) -> None:
        self._socket = socket.socket(
            socket.AF_INET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_ICMP
        )
        self._socket.setsockopt(socket.IPPROTO_IP, _IP_MTU_DISCOVER, _PMTUDISC_PROBE)
        self._socket.setsockopt(socket.SOL_SOCKET, _SO_TIMESTAMPNS, 1)
        with suppress(PermissionError):  # in a user namespace
            self._socket.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
        self._identifier = os.urandom(4)

    def send(self, echoes: Collection[Echo]) -> None:
        """Send the requests, small ones first. Raises OSError if the device is missing."""
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, DEVICE.encode())  # it may be new
        for echo in sorted(echoes, key=lambda one: one.size):
            now = time.time_ns()
            words = sum(struct.unpack("!8H", _ECHO.pack(_REQUEST, 0, self._identifier, now)))
            header = _ECHO.pack(_REQUEST, -words % 0xFFFF, self._identifier, now)
            with suppress(OSError):  # the peer has no endpoint, or the packet is too large for the device
                self._socket.sendto(header.ljust(echo.size - _IP_HEADER_SIZE, b"\0"), (echo.address, 0))

    def take_replies(self) -> dict[Echo, float]:
        """Return the answered requests with their round-trip times in seconds."""
        replies = {}
        with suppress(OSError):
            for _ in range(_MAX_READS):
                data, control, _, (source, _) = self._socket.recvmsg(2048, socket.CMSG_SPACE(_TIMESPEC.size))
                if len(data) < _IP_HEADER_SIZE + _ECHO.size or not control:
                    continue
                kind, _, identifier, sent = _ECHO.unpack_from(data, _IP_HEADER_SIZE)
                if (kind, identifier) == (_REPLY, self._identifier):
                    seconds, nanoseconds = _TIMESPEC.unpack(control[0][2])
                    replies[Echo(source, len(data))] = max(0, seconds * 10**9 + nanoseconds - sent) / 1e9
        return replies

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()


class PlainTest:
    """A socket on the probe port of the node's own address. The firewall also leads VXLAN's tests to it."""

    def __init__(self, local: str) -> None:
        self.local = local
        self._arrived = set[tuple[str, bytes]]()
        family = socket.AF_INET6 if ":" in local else socket.AF_INET
        self._socket = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        try:
            self._socket.bind((local, PROBE_PORT))
        except OSError:
            self._socket.close()
            raise

    def exchange(self, peers: Collection[str], vxlan_port: int) -> set[str]:
        """Send to both ports of each peer, and return the peers that have reached both of ours."""
        payloads = {port: _PLAIN.pack(_PLAIN_MARKER, port) for port in (vxlan_port, PROBE_PORT)}
        for peer in peers:
            for port, payload in payloads.items():
                with suppress(OSError):
                    self._socket.sendto(payload, (peer, port))
        with suppress(OSError):
            for _ in range(_MAX_READS):
                data, (source, *_) = self._socket.recvfrom(_PLAIN.size + 1)
                if source in peers and data in payloads.values():
                    self._arrived.add((source, data))
        return {peer for peer in peers if all((peer, one) in self._arrived for one in payloads.values())}

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()
