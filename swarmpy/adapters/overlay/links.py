"""rtnetlink messages and parsers for bridges, VXLAN devices, veth pairs and addresses."""

import errno
import ipaddress
import socket
import struct
from dataclasses import dataclass

from swarmpy.adapters.linux.netlink import (
    CREATE,
    EXCL,
    REPLACE,
    Message,
    Netlink,
    attribute,
    attributes,
    nested,
    read_string,
    read_uint,
    string,
    u32,
)
from swarmpy.adapters.overlay.addresses import mac_bytes, mac_text, pack_ip, unpack_ip

UP = 0x1
_NEWLINK, _DELLINK, _GETLINK = 16, 17, 18
_NEWADDR, _DELADDR, _GETADDR = 20, 21, 22
_LINK = struct.Struct("=BxHiII")
_ADDRESS = struct.Struct("=BBBBi")
# IFLA_*
_MAC, _NAME, _MTU, _MASTER, _INFO, _ALIAS, _GROUP, _NETNS = 1, 3, 4, 10, 18, 20, 27, 28
_KIND, _DATA = 1, 2
_VNI, _LOCAL, _LEARNING, _PROXY, _PORT, _LOCAL6 = 1, 4, 7, 11, 15, 17
_SNOOPING = 23
_PEER = 1
# IFA_*
_IFA_ADDRESS, _IFA_LOCAL, _IFA_FLAGS = 1, 2, 8
_NODAD = 0x2


MANAGED_GROUP = u32(_GROUP, 0x5357)
"""Link group of all links that swarmpy creates, for deleting them at once. A single deletion takes 20 ms."""


@dataclass(frozen=True, slots=True)
class Device:
    """A network link. The last five fields apply only to VXLAN devices."""

    index: int
    name: str
    kind: str
    up: bool
    mtu: int
    master: int
    mac: str
    alias: str
    vni: int = 0
    local: str = ""
    port: int = 0
    learning: bool = False
    proxy: bool = False


def devices(netlink: Netlink) -> dict[str, Device]:
    """Return all links in the namespace, by name."""
    found = (
        _parse_device(body) for body in netlink.dump(_GETLINK, _LINK.pack(0, 0, 0, 0, 0), best_effort=True)
    )
    return {device.name: device for device in found}


def device(netlink: Netlink, name: str) -> Device | None:
    """Return the link called `name`, or None."""
    request = _LINK.pack(0, 0, 0, 0, 0) + string(_NAME, name)
    body = netlink.get(_GETLINK, request, ignore=(errno.ENODEV,))
    return None if body is None else _parse_device(body)


def _parse_device(body: bytes) -> Device:
    _, _, index, flags, _ = _LINK.unpack_from(body)
    attrs = attributes(body, _LINK.size)
    info = attributes(attrs.get(_INFO, b""))
    kind = read_string(info.get(_KIND, b""))
    data = attributes(info.get(_DATA, b"")) if kind == "vxlan" else {}
    local = data.get(_LOCAL) or data.get(_LOCAL6)
    return Device(
        index=index,
        name=read_string(attrs.get(_NAME, b"")),
        kind=kind,
        up=bool(flags & UP),
        mtu=read_uint(attrs.get(_MTU)),
        master=read_uint(attrs.get(_MASTER)),
        mac=mac_text(attrs.get(_MAC, b"")),
        alias=read_string(attrs.get(_ALIAS, b"")),
        vni=read_uint(data.get(_VNI)),
        local=unpack_ip(local) if local else "",
        port=int.from_bytes(data.get(_PORT, b""), "big"),
        learning=bool(read_uint(data.get(_LEARNING))),
        proxy=bool(read_uint(data.get(_PROXY))),
    )


# ---------------------------------------------------------------- links


def add_bridge(name: str, *, mac: str, mtu: int) -> tuple[Message, Message]:
    """Build requests that create a bridge and bring it up. Snooping is off because nothing is flooded.

    A bridge follows the smallest MTU of its ports until its own MTU is changed explicitly, and setting it at
    creation does not count. So it is created with a different MTU, which the second request corrects.
    """
    initial_mtu = mtu - 1
    data = nested(_DATA, attribute(_SNOOPING, b"\0"))
    body = (
        _LINK.pack(0, 0, 0, UP, UP)
        + MANAGED_GROUP
        + string(_NAME, name)
        + u32(_MTU, initial_mtu)
        + attribute(_MAC, mac_bytes(mac))
        + nested(_INFO, attribute(_KIND, b"bridge\0"), data)
    )
    return Message(_NEWLINK, CREATE | EXCL, body), set_link(name, mtu=mtu)


def add_vxlan(
    name: str, namespace: int, master: int, *, vni: int, local: str, port: int, mtu: int
) -> Message:
    """Build a request that creates a VXLAN device in `namespace`, up and attached to the bridge `master`.

    Its UDP socket lives in the namespace of the netlink socket that sends the request. The device is never
    moved, so a half-configured one cannot be left on the host.
    """
    family, raw = pack_ip(local)
    data = nested(
        _DATA,
        u32(_VNI, vni),
        attribute(_LOCAL if family == socket.AF_INET else _LOCAL6, raw),
        attribute(_PORT, struct.pack("!H", port)),
        attribute(_LEARNING, b"\0"),
        attribute(_PROXY, b"\1"),
    )
    body = (
        _LINK.pack(0, 0, 0, UP, UP)
        + MANAGED_GROUP
        + string(_NAME, name)
        + u32(_MTU, mtu)
        + u32(_NETNS, namespace)
        + u32(_MASTER, master)
        + nested(_INFO, attribute(_KIND, b"vxlan\0"), data)
    )
    return Message(_NEWLINK, CREATE | EXCL, body)


def add_veth(name: str, master: int, peer: str, namespace: int, *, mac: str, mtu: int) -> Message:
    """Build a request that creates a veth pair: `name` up on the bridge `master`, `peer` in `namespace`."""
    peer_info = attribute(
        _PEER,
        _LINK.pack(0, 0, 0, 0, 0)
        + string(_NAME, peer)
        + u32(_MTU, mtu)
        + attribute(_MAC, mac_bytes(mac))
        + u32(_NETNS, namespace),
    )
    body = (
        _LINK.pack(0, 0, 0, UP, UP)
        + MANAGED_GROUP
        + string(_NAME, name)
        + u32(_MTU, mtu)
        + u32(_MASTER, master)
        + nested(_INFO, attribute(_KIND, b"veth\0"), nested(_DATA, peer_info))
    )
    return Message(_NEWLINK, CREATE | EXCL, body)


def set_link(
    name: str,
    *,
    index: int = 0,
    up: bool = False,
    mtu: int = 0,
    master: int = 0,
    mac: str = "",
    alias: str = "",
) -> Message:
    """Build a request that sets the given attributes on a link, selected by `index` or else by `name`."""
    body = _LINK.pack(0, 0, index, UP if up else 0, UP if up else 0)
    if not index:
        body += string(_NAME, name)
    if mtu:
        body += u32(_MTU, mtu)
    if master:
        body += u32(_MASTER, master)
    if mac:
        body += attribute(_MAC, mac_bytes(mac))
    if alias:
        body += attribute(_ALIAS, alias.encode())
    return Message(_NEWLINK, 0, body)


def delete(name: str) -> Message:
    """Build a request that deletes the link called `name`."""
    return Message(_DELLINK, 0, _LINK.pack(0, 0, 0, 0, 0) + string(_NAME, name))


def delete_managed() -> Message:
    """Build a request that deletes all links in MANAGED_GROUP."""
    return Message(_DELLINK, 0, _LINK.pack(0, 0, 0, 0, 0) + MANAGED_GROUP)


# ---------------------------------------------------------------- addresses


def addresses(netlink: Netlink) -> list[tuple[int, str]]:
    """Return (link index, CIDR) for all addresses except IPv6 link-local ones."""
    found: list[tuple[int, str]] = []
    for body in netlink.dump(_GETADDR, _ADDRESS.pack(0, 0, 0, 0, 0), best_effort=True):
        _, length, _, _, index = _ADDRESS.unpack_from(body)
        attrs = attributes(body, _ADDRESS.size)
        raw = attrs.get(_IFA_LOCAL) or attrs.get(_IFA_ADDRESS)
        if raw and not (len(raw) == 16 and raw[0] == 0xFE and raw[1] & 0xC0 == 0x80):
            found.append((index, f"{unpack_ip(raw)}/{length}"))
    return found


def add_address(index: int, cidr: str) -> Message:
    """Build a request that adds an address. DAD is off, because every node has the same address."""
    return Message(_NEWADDR, CREATE | REPLACE, _address_body(index, cidr))


def delete_address(index: int, cidr: str) -> Message:
    """Build a request that deletes an address."""
    return Message(_DELADDR, 0, _address_body(index, cidr))


def _address_body(index: int, cidr: str) -> bytes:
    interface = ipaddress.ip_interface(cidr)
    family, raw = pack_ip(str(interface.ip))
    head = _ADDRESS.pack(family, interface.network.prefixlen, 0, 0, index)
    flags = u32(_IFA_FLAGS, _NODAD) if family == socket.AF_INET6 else b""
    return head + attribute(_IFA_LOCAL, raw) + attribute(_IFA_ADDRESS, raw) + flags
