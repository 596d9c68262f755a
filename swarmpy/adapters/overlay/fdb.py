"""rtnetlink messages for the forwarding database (FDB) and neighbour entries of a VXLAN device.

Uses raw netlink because entries are written and dumped by the thousand.
"""

import struct
from collections.abc import Iterator

from swarmpy.adapters.linux.netlink import ATTRIBUTE_HEADER, CREATE, REPLACE, Message, Netlink, attribute
from swarmpy.adapters.overlay.addresses import mac_bytes, mac_text, pack_ip, unpack_ip

NEWNEIGH, DELNEIGH, GETNEIGH = 28, 29, 30
_NDMSG = struct.Struct("=BBHiHBB")
_BRIDGE = 7
_STATIC, _PERMANENT = 0x40, 0x80
_SELF, _MASTER, _STICKY = 0x02, 0x04, 0x40
_DST, _LLADDR = 1, 2


def _parse_entry(body: bytes) -> tuple[bytes, bytes]:
    """Return an entry's (destination, MAC), each empty if absent. Parsed inline for speed."""
    destination = mac = b""
    offset = _NDMSG.size
    end = len(body)
    while offset + 4 <= end:
        size, kind = ATTRIBUTE_HEADER.unpack_from(body, offset)
        if kind == _DST:
            destination = body[offset + 4 : offset + size]
        elif kind == _LLADDR:
            mac = body[offset + 4 : offset + size]
        if size < 4 or (destination and mac):
            break
        offset += (size + 3) & ~3
    return destination, mac


def set_fdb_entry(index: int, mac: str, vtep: str) -> Message:
    """Build a request that forwards frames for `mac` to `vtep` only."""
    head = _NDMSG.pack(_BRIDGE, 0, 0, index, _PERMANENT, _SELF, 0)
    body = head + attribute(_LLADDR, mac_bytes(mac)) + attribute(_DST, pack_ip(vtep)[1])
    return Message(NEWNEIGH, CREATE | REPLACE, body)


def pin_to_port(index: int, mac: str) -> Message:
    """Build a request that makes a port's bridge send frames for `mac` to that port, whatever it learns.

    The MAC of a fixed IP address moves between nodes along with its task. The bridge may have learnt that MAC
    on the VXLAN device, and would learn it there again from a task that still runs on a lost node. The kernel
    deletes the entry together with the port.
    """
    head = _NDMSG.pack(_BRIDGE, 0, 0, index, _STATIC, _MASTER | _STICKY, 0)
    return Message(NEWNEIGH, CREATE | REPLACE, head + attribute(_LLADDR, mac_bytes(mac)))


def delete_fdb_entry(index: int, mac: str) -> Message:
    """Build a request that deletes the entry for `mac`. Omitting the VTEP removes all its destinations."""
    head = _NDMSG.pack(_BRIDGE, 0, 0, index, _PERMANENT, _SELF, 0)
    return Message(DELNEIGH, 0, head + attribute(_LLADDR, mac_bytes(mac)))


def set_neighbour(index: int, address: str, mac: str) -> Message:
    """Build a request that makes the device answer ARP or NDP for `address` with `mac`."""
    family, raw = pack_ip(address)
    head = _NDMSG.pack(family, 0, 0, index, _PERMANENT, 0, 0)
    return Message(
        NEWNEIGH, CREATE | REPLACE, head + attribute(_DST, raw) + attribute(_LLADDR, mac_bytes(mac))
    )


def delete_neighbour(index: int, address: str) -> Message:
    """Build a request that deletes the neighbour entry for `address`."""
    family, raw = pack_ip(address)
    return Message(DELNEIGH, 0, _NDMSG.pack(family, 0, 0, index, 0, 0, 0) + attribute(_DST, raw))


def list_fdb_entries(netlink: Netlink, index: int) -> Iterator[tuple[str, str]]:
    """Yield (MAC, VTEP) for each FDB entry of the device."""
    for body in netlink.dump(GETNEIGH, _NDMSG.pack(_BRIDGE, 0, 0, 0, 0, 0, 0), best_effort=True):
        _, _, _, device, _, flags, _ = _NDMSG.unpack_from(body)
        if device == index and flags & _SELF:
            destination, mac = _parse_entry(body)
            if destination and mac:
                yield mac_text(mac), unpack_ip(destination)


def list_neighbours(netlink: Netlink, index: int) -> Iterator[tuple[str, str]]:
    """Yield (address, MAC) for each permanent neighbour entry of the device."""
    for body in netlink.dump(GETNEIGH, _NDMSG.pack(0, 0, 0, 0, 0, 0, 0), best_effort=True):
        _, _, _, device, state, _, _ = _NDMSG.unpack_from(body)
        if device == index and state & _PERMANENT:
            destination, mac = _parse_entry(body)
            if destination and mac:
                yield unpack_ip(destination), mac_text(mac)
