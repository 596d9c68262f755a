"""The pair of links between the host and the ingress namespace.

What belongs here: making, finding and removing it, and what Docker's own rules must let pass. What does not:
our rules (adapters/nftables/mesh_rules.py). The host's end carries the network's id as its alias: by that it is found again.

Changes use pyroute2, except for creating the veth pair and setting its alias, which must be one batch. `link`
uses raw netlink: it runs many times in each mesh update, which a started task waits for to receive traffic.
"""

from __future__ import annotations

import errno
import hashlib
import ipaddress
import os
import shutil
import socket
import struct
import subprocess
from collections.abc import Iterable
from dataclasses import replace
from typing import NamedTuple

from swarmpy.adapters.linux import netlink, routes
from swarmpy.adapters.linux.iproute import iproute
from swarmpy.adapters.linux.netlink import (
    CREATE,
    EXCL,
    Message,
    Netlink,
    attribute,
    attributes,
    nested,
    string,
    u32,
)
from swarmpy.adapters.linux.netns import inside
from swarmpy.adapters.nftables import ipv6 as host6
from swarmpy.adapters.nftables.mesh_rules import INNER, OUTER, Pair
from swarmpy.ports import FabricError

_NEW_LINK, _GET_LINK = 16, 18
_UP, _NODAD = 1, 2
_ADDRESS = 1
_ALIAS = "swarmpy mesh "
_GROUP, _SHUT = 27, 0x5377
"""The attribute of a link's group, and the group that says what `shut` tells."""
_PLACES = ("172.30.0.0/30", "172.31.255.252/30", "10.255.255.252/30", "192.168.255.252/30",
           "100.127.255.252/30", "198.19.255.252/30")  # fmt: skip
_CHAIN, _USERS = "FORWARD", "DOCKER-USER"
_LOCK = "2"
"""Seconds to wait while somebody else changes the rules: he may hang, and all of the node's network waits.
What could not be seen or done then is looked for again soon."""


class Link(NamedTuple):
    """A link of the thread's namespace."""

    number: int
    up: bool
    alias: str
    mac: str
    group: int


def link(name: str) -> Link | None:
    """The link of this name, None where there is none."""
    with Netlink(netlink.ROUTE) as kernel:
        for answer in kernel.dump(_GET_LINK, bytes(16)):
            parts = attributes(answer[16:])
            if netlink.read_string(parts.get(3, b"")) == name:
                index, flags = struct.unpack_from("=4xiI", answer)
                alias, mac = netlink.read_string(parts.get(20, b"")), parts.get(1, b"").hex()
                group = netlink.read_uint(parts.get(_GROUP))
                return Link(index, bool(flags & _UP), alias, mac, group)
    return None


def found() -> str:
    """The network to which the host's end leads, "" for no pair of ours. In the host's namespace."""
    outer = link(OUTER)
    return outer.alias.removeprefix(_ALIAS) if outer and outer.alias.startswith(_ALIAS) else ""


def shut() -> bool:
    """Whether the host forwarded nothing over IPv6 before it had to for the mesh, as noted by `note_shut`."""
    outer = link(OUTER)
    return bool(found()) and outer is not None and outer.group == _SHUT


def note_shut() -> None:
    """Note that at the host's end of the pair, by its group: no flush of rules takes it away, and it ends
    with the mesh. Raises FabricError."""
    outer = link(OUTER)
    if outer is not None and outer.group != _SHUT:
        with iproute(f"the group of {OUTER}") as ip:
            ip.link("set", index=outer.number, group=_SHUT)


def ensure(network_id: str, space: str, six: bool) -> Pair:
    """Make the pair, or mend it; with IPv6 where `six`. In the host's namespace; `space` is the ingress
    namespace. Raises FabricError."""
    made = _ensure(network_id, space)
    if not six:
        return made
    outer6, inner6 = _hosts6(network_id)
    inside(space, _bring_up, INNER, inner6)
    _bring_up(OUTER, outer6)
    return replace(made, outer6=outer6, inner6=inner6)


def _hosts6(network_id: str) -> tuple[str, str]:
    """Two addresses of a unique local prefix of the pair's own (RFC 4193), the same on all nodes."""
    digest = hashlib.sha1(f"pair {network_id}".encode(), usedforsecurity=False).digest()
    base = (0xFD << 120) | (int.from_bytes(digest[-5:]) << 80)
    return str(ipaddress.IPv6Address(base + 1)), str(ipaddress.IPv6Address(base + 2))


def speak(name: str) -> None:
    """Give a link its link-local address (RFC 4291, of its MAC): who forwards over IPv6 asks by that one for
    his neighbours, and links of networks have none of themselves. Raises FabricError."""
    found = link(name)
    if found is None:
        return
    mac = bytes.fromhex(found.mac)
    raw = b"\xfe\x80" + bytes(6) + bytes([mac[0] ^ 2]) + mac[1:3] + b"\xff\xfe" + mac[3:]
    address = str(ipaddress.IPv6Address(raw))
    if not any(one.link == found.number and one.address == address for one in routes.addresses()):
        _bring_up(name, address)


def _ensure(network_id: str, space: str) -> Pair:
    there = link(OUTER)
    if there and not there.alias.startswith(_ALIAS):
        raise FabricError(f"a link named {OUTER} is there already, and is not ours; rename or remove it")
    pair = _addressed(there.number) if there and found() == network_id else None
    if pair and inside(space, _has, pair.inner):
        inside(space, _bring_up, INNER, pair.inner)
        _bring_up(OUTER, pair.outer)
        return pair
    remove()
    place = _place(inside(space, _nets))
    outer, inner = (str(host) for host in place.hosts())
    handle = os.open(space, os.O_RDONLY | os.O_CLOEXEC)
    try:
        peer = struct.pack("=BxHiII", 0, 0, 0, 0, 0) + string(3, INNER) + u32(28, handle)
        info = nested(18, string(1, "veth"), nested(2, nested(1, peer)))
        body = struct.pack("=BxHiII", 0, 0, 0, 0, 0) + string(3, OUTER)
        # udev replaces a MAC address that the kernel chose (MACAddressPolicy=persistent), which is drift.
        mac = attribute(_ADDRESS, b"\x02" + os.urandom(5))
        alias = attribute(20, (_ALIAS + network_id).encode())
        # Sent at once, as no death comes between the two then: a pair without its alias is nobody's for ever.
        messages = [Message(_NEW_LINK, CREATE | EXCL, body + mac + info), Message(_NEW_LINK, 0, body + alias)]
        with Netlink(netlink.ROUTE) as kernel:
            kernel.execute(messages, "the links to the ingress network")
    finally:
        os.close(handle)
    inside(space, _bring_up, INNER, inner)
    _bring_up(OUTER, outer)
    return Pair(outer, inner)


def _addressed(index: int) -> Pair | None:
    for one in routes.addresses():
        if one.link == index and one.prefix == 30:
            place = ipaddress.IPv4Network((one.address, 30), strict=False)
            outer, inner = (str(host) for host in place.hosts())
            return Pair(outer, inner) if one.address == outer else None
    return None


def _has(address: str) -> bool:
    return routes.link_with(address) == INNER


def _nets() -> list[ipaddress.IPv4Network]:
    """What addresses and routes of the namespace cover already."""
    covered = [ipaddress.IPv4Network((one.address, one.prefix), strict=False)
               for one in routes.addresses() if ":" not in one.address]  # fmt: skip
    return covered + [ipaddress.IPv4Network(one.destination, strict=False)
                      for one in routes.routes() if one.destination]  # fmt: skip


def _place(inner: Iterable[ipaddress.IPv4Network]) -> ipaddress.IPv4Network:
    taken = [*inner, *_nets()]
    for text_of in _PLACES:
        place = ipaddress.IPv4Network(text_of)
        if not any(place.overlaps(other) for other in taken):
            return place
    raise FabricError(
        "this machine uses all of the small networks that could lead to the ingress network: "
        f"{', '.join(_PLACES)}; free one of them"
    )


def _bring_up(name: str, address: str) -> None:
    index = socket.if_nametoindex(name)
    length, flags = (64, _NODAD) if ":" in address else (30, 0)
    if flags:
        routes.set_switch(f"ipv6/conf/{name}/disable_ipv6", "0")
    current = link(name)
    if current and current.up and routes.Address(index, address, length) in routes.addresses():
        return  # the usual case in a mesh update, and cheaper to check than to set again
    what = f"the address {address} of {name}"
    with iproute(what, ignore=(errno.EEXIST,)) as ip:
        ip.addr("add", index=index, address=address, prefixlen=length, flags=flags)
    with iproute(what) as ip:
        ip.link("set", index=index, state="up")


def remove() -> None:
    """Remove the pair, if it is ours. In the host's namespace."""
    outer = link(OUTER)
    if outer is None or not outer.alias.startswith(_ALIAS):
        return
    with iproute("removing links", ignore=(errno.ENODEV,)) as ip:
        ip.link("del", index=outer.number)


# ---------------------------------------------------------------- Docker's filter


def docker_lacks(*, untold: bool = False) -> list[list[str]]:
    """Commands by which the filter lets the mesh pass, [] where it does or filters nothing.

    Docker drops what is forwarded between links that are not its own, and an accept in another table cannot
    undo a drop. So our exceptions follow the jump to DOCKER-USER, as Docker's own do: what the administrator
    refuses there is refused. Without that jump (the Engine uses nftables, or is rewriting the chain just now)
    they come last, ahead of the policy only.
    `untold`: look only at chains that are not nftables', of whose changes the kernel tells nobody."""
    lacking: list[list[str]] = []
    for program in _programs(untold=untold):
        rules = _rules(program, _CHAIN)
        jump = f"-A {_CHAIN} -j {_USERS}"
        if jump not in rules:
            absent = [one for one in _accepts() if rules and one not in rules]
            lacking += [[program, "-w", _LOCK, *rule.split()] for rule in absent]
            continue
        rules = [one for one in rules if one.startswith("-A ")]
        before = rules[: rules.index(jump)]
        missing = [one for one in _accepts() if one not in rules[len(before) :]]
        if not missing:
            continue
        # A former version had them at the top of the chain for users, past all rules of the administrator.
        stale = [one for one in _accepts(_USERS) if one in _rules(program, _USERS)]
        stale += [one for one in _accepts() if one in before]
        place = len(before) + 2 - sum(one in before for one in _accepts())
        lacking += [[program, "-w", _LOCK, "-D", *rule.split()[1:]] for rule in stale]
        lacking += [[program, "-w", _LOCK, "-I", _CHAIN, str(place), *rule.split()[2:]] for rule in missing]
    return lacking


def docker_accept(*, untold: bool) -> None:
    """Add what the filter lacks; `untold` as in `docker_lacks`. Raises FabricError."""
    for command in docker_lacks(untold=untold):
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode:
            raise FabricError(f"iptables refused the rule for the routing mesh: {done.stderr.strip()}")


def docker_forget() -> None:
    """Take our rules out of the filter; missing is fine, and so is that the links went before."""
    for program in _programs(every=True):
        for rule in (*_accepts(), *_accepts(_USERS)):
            subprocess.run([program, "-w", _LOCK, "-D", *rule.split()[1:]], capture_output=True, check=False)


def _rules(program: str, chain: str) -> list[str]:
    """The rules of a chain in order, after its policy if that drops; [] where there is none."""
    shown = subprocess.run([program, "-w", _LOCK, "-S", chain], capture_output=True, text=True, check=False)
    return [line for line in shown.stdout.splitlines() if line.startswith(("-A ", f"-P {chain} DROP"))]


def _programs(*, untold: bool = False, every: bool = False) -> list[str]:
    """Unless `every`, the one for IPv6 only where the mesh has that: it takes a while to ask."""
    found = [shutil.which(name, path=os.defpath + ":/usr/sbin:/sbin") for name in ("iptables", "ip6tables")]
    some = [one for one in found if one and not (untold and "-nft-" in os.path.realpath(one))]
    if every or (found[1] in some and host6.on()):
        return some
    return [one for one in some if one != found[1]]


def _accepts(chain: str = _CHAIN) -> list[str]:
    return [f"-A {chain} -{side} {OUTER} -j ACCEPT" for side in ("i", "o")]
