"""Tracked flows that must not go on as they do.

What belongs here: finding and deleting flows of the thread's namespace. What does not: which ones, and when
(adapters/nftables/balancer.py, adapters/nftables/mesh.py).

A flow is bound to a backend by its first packet. TCP ends by itself when its backend does; a UDP flow has no
end as long as somebody sends, so it would be sent for ever to a backend that has gone, or to nowhere when it
was begun before there was one. The same holds for a TCP connection that nobody answered yet.

Uses raw netlink because a dump can hold a hundred thousand flows.
"""

from __future__ import annotations

import errno
import ipaddress
import struct
from collections.abc import Callable
from dataclasses import dataclass, field

from swarmpy.adapters.linux import netlink, routes
from swarmpy.adapters.linux.netlink import Message, Netlink, attributes, nested

_GET, _DELETE = (1 << 8) | 1, (1 << 8) | 2
_ORIGINAL, _REPLY, _STATUS, _ID, _ZONE = 1, 2, 3, 12, 18
_SEEN_REPLY = 0x2
_STREAM_PROTOCOLS = (b"\x06", b"\x84")
"""TCP and SCTP."""


@dataclass(frozen=True, slots=True)
class Flow:
    """A tracked flow: where it was sent, and who answers it."""

    protocol: int
    source: str
    target: str
    port: int
    """Of the target; 0 where the protocol has none."""
    backend: str
    backend_port: int
    key: bytes = field(repr=False)


def delete_flows(predicate: Callable[[Flow], bool]) -> int:
    """Delete the flows for which the condition holds, but not lasting ones; how many. Raises FabricError."""
    if routes.read_sysctl("netfilter/nf_conntrack_count") == "0":
        return 0  # else the kernel looks through the flows of all namespaces to find none
    with Netlink(netlink.NETFILTER) as nl:
        deletions: list[Message] = []
        # of both families: the kernel walks all its flows each time
        for reply in nl.dump(_GET, bytes(4)):
            flow = _parse_flow(reply)
            if flow is not None and predicate(flow):
                deletions.append(Message(_DELETE, 0, flow.key))
        nl.execute(deletions, "deleting flows to a backend that went", ignore=(errno.ENOENT,))
        return len(deletions)


def _parse_flow(body: bytes) -> Flow | None:
    """None also for connections that have their own end: they go on as they are. A busy node has a hundred
    thousand of them, most of which are over already, so no more of them is read than that."""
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
    """(protocol, source, target, target's port, source's port)."""
    attrs = attributes(data)
    ip_attrs, proto_attrs = attributes(attrs.get(1, b"")), attributes(attrs.get(2, b""))
    source = ip_attrs.get(1) or ip_attrs.get(3) or b""
    target = ip_attrs.get(2) or ip_attrs.get(4) or b""
    return (
        int.from_bytes(proto_attrs.get(1, b"")), _format_address(source), _format_address(target),
        int.from_bytes(proto_attrs.get(3, b"")), int.from_bytes(proto_attrs.get(2, b"")),
    )  # fmt: skip


def _format_address(address: bytes) -> str:
    return str(ipaddress.ip_address(address)) if address else ""
