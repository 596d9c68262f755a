"""Stale conntrack entries and conntrack timeouts in the calling thread's network namespace.

A flow is bound to a backend by its first packet. A TCP connection ends when its backend does, but a UDP flow
lasts as long as the client keeps sending. It would stay bound to a removed backend, or to none if it started
before there was one. The same applies to a TCP connection that has had no reply yet.

Uses raw netlink because a dump can hold a hundred thousand flows.
"""

import errno
import struct
from collections.abc import Callable, Set
from dataclasses import dataclass, field
from typing import NamedTuple

from swarmpy.adapters.linux import ip_config, netlink
from swarmpy.adapters.linux.netlink import Message, Netlink, attributes, nested

PROTOCOL_NUMBERS = {"tcp": 6, "udp": 17, "sctp": 132}
HALF_CLOSED_TIMEOUT = 3600
"""Seconds for which a TCP connection may be idle after one side has closed it."""
_CLOSE_WAIT_SYSCTL, _KERNEL_CLOSE_WAIT = "netfilter/nf_conntrack_tcp_timeout_close_wait", "60"
_GET, _DELETE = (1 << 8) | 1, (1 << 8) | 2
_ORIGINAL, _REPLY, _STATUS, _ID, _ZONE = 1, 2, 3, 12, 18
_SEEN_REPLY = 0x2
_STREAM_PROTOCOLS = (b"\x06", b"\x84")
"""TCP and SCTP."""


@dataclass(frozen=True, slots=True)
class Flow:
    """A conntrack entry: its original destination (`target`) and the address that replies (`backend`)."""

    protocol: int
    source: str
    target: str
    port: int
    """Original destination port; 0 if the protocol has no ports."""
    backend: str
    backend_port: int
    key: bytes = field(repr=False)


class Ends(NamedTuple):
    """A connection as the socket that opened it sees it."""

    source: str
    source_port: int
    target: str
    port: int


def keep_half_closed() -> None:
    """Raise the namespace's timeout for half-closed connections, unless someone has configured it.

    When a conntrack entry expires, the connection loses its address translation and its mark, so a reply that
    comes later is lost. Raises NetworkError.
    """
    if ip_config.read_sysctl(_CLOSE_WAIT_SYSCTL) == _KERNEL_CLOSE_WAIT:
        ip_config.write_sysctl(_CLOSE_WAIT_SYSCTL, str(HALF_CLOSED_TIMEOUT))


def delete_flows(predicate: Callable[[Flow], bool]) -> int:
    """Delete the flows that match `predicate` and return their number.

    TCP and SCTP connections that have seen a reply are never deleted. Raises NetworkError.
    """
    if _is_empty():
        return 0
    with Netlink(netlink.NETFILTER) as nl:
        deletions: list[Message] = []
        # Dump both families at once: each dump walks the kernel's whole table.
        for reply in nl.dump(_GET, bytes(4)):
            flow = _parse_flow(reply)
            if flow is not None and predicate(flow):
                deletions.append(Message(_DELETE, 0, flow.key))
        nl.execute(deletions, "delete stale conntrack entries", ignore=(errno.ENOENT,))
        return len(deletions)


def flow_targets() -> set[str]:
    """Return the original destinations of the flows that `delete_flows` could delete. Raises NetworkError."""
    if _is_empty():
        return set()
    with Netlink(netlink.NETFILTER) as nl:
        return {flow.target for flow in map(_parse_flow, nl.dump(_GET, bytes(4))) if flow is not None}


def connections_to(backends: Set[str]) -> set[Ends]:
    """Return the TCP connections that lead to these addresses, also through a VIP. Raises NetworkError."""
    found: set[Ends] = set()
    if _is_empty():
        return found
    with Netlink(netlink.NETFILTER) as nl:
        for reply in nl.dump(_GET, bytes(4), best_effort=True):
            attrs = attributes(reply[4:])
            protocol, backend, *_ = _parse_tuple(attrs.get(_REPLY, b""))
            if protocol == PROTOCOL_NUMBERS["tcp"] and backend in backends:
                _, source, target, port, source_port = _parse_tuple(attrs.get(_ORIGINAL, b""))
                found.add(Ends(source, source_port, target, port))
    return found


def _is_empty() -> bool:
    """Return whether the namespace has no flows. A dump would scan those of all namespaces."""
    return ip_config.read_sysctl("netfilter/nf_conntrack_count") == "0"


def _parse_flow(body: bytes) -> Flow | None:
    """Parse a conntrack entry. Return None if it is incomplete, or is TCP or SCTP and has seen a reply.

    A busy node has a hundred thousand such connections, mostly closed, so they are skipped before full
    parsing.
    """
    attrs = attributes(body[4:])
    if _ORIGINAL not in attrs or _REPLY not in attrs:
        return None
    seen_reply = attrs.get(_STATUS, b"\0")[-1] & _SEEN_REPLY
    if seen_reply and attributes(attributes(attrs[_ORIGINAL]).get(2, b"")).get(1) in _STREAM_PROTOCOLS:
        return None
    protocol, source, target, port, _ = _parse_tuple(attrs[_ORIGINAL])
    _, backend, _, _, backend_port = _parse_tuple(attrs[_REPLY])
    key = struct.pack("=BBH", body[0], 0, 0) + nested(_ORIGINAL, attrs[_ORIGINAL])
    for kind in (_ID, _ZONE):
        if kind in attrs:
            key += netlink.attribute(kind, attrs[kind])
    return Flow(protocol, source, target, port, backend, backend_port, key)


def _parse_tuple(data: bytes) -> tuple[int, str, str, int, int]:
    """Return (protocol, source, destination, destination port, source port)."""
    attrs = attributes(data)
    ip_attrs = attributes(attrs.get(1, b""))
    proto_attrs = attributes(attrs.get(2, b""))
    source = ip_attrs.get(1) or ip_attrs.get(3) or b""
    target = ip_attrs.get(2) or ip_attrs.get(4) or b""
    return (
        int.from_bytes(proto_attrs.get(1, b"")),
        ip_config.format_address(source),
        ip_config.format_address(target),
        int.from_bytes(proto_attrs.get(3, b"")),
        int.from_bytes(proto_attrs.get(2, b"")),
    )
