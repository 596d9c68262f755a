"""Binding DNS sockets inside network namespaces.

A socket stays in the namespace where it was created, whichever process uses it, and keeps that namespace
alive until it is closed.
"""

import asyncio
import contextlib
import errno
import ipaddress
import os
import socket
from collections.abc import Sequence
from concurrent.futures import Future
from dataclasses import dataclass

from swarmpy.adapters.linux import netns
from swarmpy.ports.network import NetworkError

IP_FREEBIND, IPV6_FREEBIND = 15, 78
UDP_RECEIVE_BUFFER = 1 << 20
"""UDP receive buffer, in bytes: enough to hold a burst of queries until the process is scheduled."""
TCP_SEND_BUFFER = 1 << 17
"""TCP send buffer, in bytes. It bounds the memory held for a client that does not read."""


@dataclass(frozen=True, slots=True)
class ListenSockets:
    """The UDP and TCP sockets of one address."""

    address: str
    udp: socket.socket
    tcp: socket.socket

    def dup(self) -> ListenSockets:
        """Return new descriptors for the same sockets."""
        return ListenSockets(self.address, self.udp.dup(), self.tcp.dup())

    def close(self) -> None:
        """Close both sockets."""
        self.udp.close()
        self.tcp.close()


def namespace_id(namespace: str) -> tuple[int, int]:
    """Return the namespace's (device, inode). Raise `NetworkError` if it does not exist."""
    try:
        stat = os.stat(namespace)
    except OSError as error:
        raise NetworkError(f"cannot start a DNS server in {namespace}: {error.strerror}") from error
    return stat.st_dev, stat.st_ino


async def bind_sockets(namespace: str, addresses: Sequence[str], port: int) -> list[ListenSockets]:
    """Bind a UDP and a listening TCP socket per address in `namespace`. Raise `NetworkError` on failure."""
    future = Future[list[ListenSockets]]()
    try:
        await asyncio.to_thread(lambda: future.set_result(_bind_in_namespace(namespace, addresses, port)))
    except asyncio.CancelledError:
        future.add_done_callback(_close_all)  # runs in the thread: the event loop may be gone by then
        raise
    return future.result()


def _close_all(future: Future[list[ListenSockets]]) -> None:
    for pair in future.result():
        pair.close()


def _bind_in_namespace(namespace: str, addresses: Sequence[str], port: int) -> list[ListenSockets]:
    if namespace_id(namespace) == namespace_id(netns.PROCESS_NETNS):  # setns would need root
        return _bind_all(namespace, addresses, port)
    return netns.run_in_netns(namespace, _bind_all, namespace, addresses, port)


def _bind_all(namespace: str, addresses: Sequence[str], port: int) -> list[ListenSockets]:
    pairs: list[ListenSockets] = []
    try:
        for address in addresses:
            pairs.append(_bind(address, port))
    except (OSError, ValueError) as error:
        for pair in pairs:
            pair.close()
        reason = str(error)
        if isinstance(error, OSError):
            reason = error.strerror or reason
            if error.errno == errno.EADDRINUSE:
                reason = "another server is listening there"
        raise NetworkError(
            f"cannot start a DNS server on {address} port {port} in {namespace}: {reason}"
        ) from error
    return pairs


def _bind(address: str, port: int) -> ListenSockets:
    version = ipaddress.ip_address(address).version
    family = socket.AF_INET if version == 4 else socket.AF_INET6
    with contextlib.ExitStack() as cleanup:
        udp = cleanup.enter_context(socket.socket(family, socket.SOCK_DGRAM))
        tcp = cleanup.enter_context(socket.socket(family, socket.SOCK_STREAM))
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, UDP_RECEIVE_BUFFER)
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, TCP_SEND_BUFFER)
        for item in (udp, tcp):
            item.setblocking(False)
            # Without FREEBIND, an IPv6 address cannot be bound until duplicate address detection ends.
            if version == 4:
                item.setsockopt(socket.IPPROTO_IP, IP_FREEBIND, 1)
            else:
                item.setsockopt(socket.IPPROTO_IPV6, IPV6_FREEBIND, 1)
                item.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            item.bind((address, port))
        tcp.listen(128)
        cleanup.pop_all()
        return ListenSockets(address, udp, tcp)
