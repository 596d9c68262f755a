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
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import ipv6 as host_ipv6
from swarmpy.adapters.nftables.mesh_rules import INNER, OUTER, VethPair
from swarmpy.ports import NetworkError

_NEW_LINK, _GET_LINK = 16, 18
_UP, _NODAD = 1, 2
_IFLA_ADDRESS = 1
_ALIAS_PREFIX = "swarmpy mesh "
_IFLA_GROUP, _RESTRICTED_GROUP = 27, 0x5377
"""The attribute of a link's group, and the group that says what `shut` tells."""
_CANDIDATE_SUBNETS = ("172.30.0.0/30", "172.31.255.252/30", "10.255.255.252/30", "192.168.255.252/30",
           "100.127.255.252/30", "198.19.255.252/30")  # fmt: skip
_FORWARD, _DOCKER_USER = "FORWARD", "DOCKER-USER"
_XTABLES_WAIT = "2"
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
    with Netlink(netlink.ROUTE) as nl:
        for reply in nl.dump(_GET_LINK, bytes(16)):
            attrs = attributes(reply[16:])
            if netlink.read_string(attrs.get(3, b"")) == name:
                index, flags = struct.unpack_from("=4xiI", reply)
                alias, mac = netlink.read_string(attrs.get(20, b"")), attrs.get(1, b"").hex()
                group = netlink.read_uint(attrs.get(_IFLA_GROUP))
                return Link(index, bool(flags & _UP), alias, mac, group)
    return None


def ingress_network_id() -> str:
    """The network to which the host's end leads, "" for no pair of ours. In the host's namespace."""
    outer = link(OUTER)
    return outer.alias.removeprefix(_ALIAS_PREFIX) if outer and outer.alias.startswith(_ALIAS_PREFIX) else ""


def is_forwarding_restricted() -> bool:
    """Whether the host forwarded nothing over IPv6 before it had to for the mesh, as noted by `note_shut`."""
    outer = link(OUTER)
    return bool(ingress_network_id()) and outer is not None and outer.group == _RESTRICTED_GROUP


def mark_forwarding_restricted() -> None:
    """Note that at the host's end of the pair, by its group: no flush of rules takes it away, and it ends
    with the mesh. Raises FabricError."""
    outer = link(OUTER)
    if outer is not None and outer.group != _RESTRICTED_GROUP:
        with iproute(f"the group of {OUTER}") as ip:
            ip.link("set", index=outer.number, group=_RESTRICTED_GROUP)


def ensure(network_id: str, netns_path: str, with_ipv6: bool) -> VethPair:
    """Make the pair, or mend it; with IPv6 where `six`. In the host's namespace; `space` is the ingress
    namespace. Raises FabricError."""
    pair = _ensure(network_id, netns_path)
    if not with_ipv6:
        return pair
    outer6, inner6 = _ipv6_addresses(network_id)
    run_in_netns(netns_path, _bring_up, INNER, inner6)
    _bring_up(OUTER, outer6)
    return replace(pair, outer6=outer6, inner6=inner6)


def _ipv6_addresses(network_id: str) -> tuple[str, str]:
    """Two addresses of a unique local prefix of the pair's own (RFC 4193), the same on all nodes."""
    digest = hashlib.sha1(f"pair {network_id}".encode(), usedforsecurity=False).digest()
    base = (0xFD << 120) | (int.from_bytes(digest[-5:]) << 80)
    return str(ipaddress.IPv6Address(base + 1)), str(ipaddress.IPv6Address(base + 2))


def add_link_local(name: str) -> None:
    """Give a link its link-local address (RFC 4291, of its MAC): who forwards over IPv6 asks by that one for
    his neighbours, and links of networks have none of themselves. Raises FabricError."""
    device = link(name)
    if device is None:
        return
    mac = bytes.fromhex(device.mac)
    raw = b"\xfe\x80" + bytes(6) + bytes([mac[0] ^ 2]) + mac[1:3] + b"\xff\xfe" + mac[3:]
    address = str(ipaddress.IPv6Address(raw))
    if not any(item.link == device.number and item.address == address for item in routes.addresses()):
        _bring_up(name, address)


def _ensure(network_id: str, netns_path: str) -> VethPair:
    existing = link(OUTER)
    if existing and not existing.alias.startswith(_ALIAS_PREFIX):
        raise NetworkError(f"a link named {OUTER} is there already, and is not ours; rename or remove it")
    pair = _existing_pair(existing.number) if existing and ingress_network_id() == network_id else None
    if pair and run_in_netns(netns_path, _inner_has_address, pair.inner):
        run_in_netns(netns_path, _bring_up, INNER, pair.inner)
        _bring_up(OUTER, pair.outer)
        return pair
    remove()
    subnet = _pick_subnet(run_in_netns(netns_path, _used_subnets))
    outer, inner = (str(host) for host in subnet.hosts())
    fd = os.open(netns_path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        peer = struct.pack("=BxHiII", 0, 0, 0, 0, 0) + string(3, INNER) + u32(28, fd)
        info = nested(18, string(1, "veth"), nested(2, nested(1, peer)))
        body = struct.pack("=BxHiII", 0, 0, 0, 0, 0) + string(3, OUTER)
        # udev replaces a MAC address that the kernel chose (MACAddressPolicy=persistent), which is drift.
        mac = attribute(_IFLA_ADDRESS, b"\x02" + os.urandom(5))
        alias = attribute(20, (_ALIAS_PREFIX + network_id).encode())
        # Sent at once, as no death comes between the two then: a pair without its alias is nobody's for ever.
        messages = [Message(_NEW_LINK, CREATE | EXCL, body + mac + info), Message(_NEW_LINK, 0, body + alias)]
        with Netlink(netlink.ROUTE) as nl:
            nl.execute(messages, "the links to the ingress network")
    finally:
        os.close(fd)
    run_in_netns(netns_path, _bring_up, INNER, inner)
    _bring_up(OUTER, outer)
    return VethPair(outer, inner)


def _existing_pair(index: int) -> VethPair | None:
    for address in routes.addresses():
        if address.link == index and address.prefix == 30:
            subnet = ipaddress.IPv4Network((address.address, 30), strict=False)
            outer, inner = (str(host) for host in subnet.hosts())
            return VethPair(outer, inner) if address.address == outer else None
    return None


def _inner_has_address(address: str) -> bool:
    return routes.link_with_address(address) == INNER


def _used_subnets() -> list[ipaddress.IPv4Network]:
    """What addresses and routes of the namespace cover already."""
    covered = [ipaddress.IPv4Network((address.address, address.prefix), strict=False)
               for address in routes.addresses() if ":" not in address.address]  # fmt: skip
    return covered + [ipaddress.IPv4Network(route.destination, strict=False)
                      for route in routes.routes() if route.destination]  # fmt: skip


def _pick_subnet(inner: Iterable[ipaddress.IPv4Network]) -> ipaddress.IPv4Network:
    taken = [*inner, *_used_subnets()]
    for cidr in _CANDIDATE_SUBNETS:
        subnet = ipaddress.IPv4Network(cidr)
        if not any(subnet.overlaps(other) for other in taken):
            return subnet
    raise NetworkError(
        "this machine uses all of the small networks that could lead to the ingress network: "
        f"{', '.join(_CANDIDATE_SUBNETS)}; free one of them"
    )


def _bring_up(name: str, address: str) -> None:
    index = socket.if_nametoindex(name)
    length, flags = (64, _NODAD) if ":" in address else (30, 0)
    if flags:
        routes.write_sysctl(f"ipv6/conf/{name}/disable_ipv6", "0")
    current = link(name)
    if current and current.up and routes.Address(index, address, length) in routes.addresses():
        return  # the usual case in a mesh update, and cheaper to check than to set again
    operation = f"the address {address} of {name}"
    with iproute(operation, ignore=(errno.EEXIST,)) as ip:
        ip.addr("add", index=index, address=address, prefixlen=length, flags=flags)
    with iproute(operation) as ip:
        ip.link("set", index=index, state="up")


def remove() -> None:
    """Remove the pair, if it is ours. In the host's namespace."""
    outer = link(OUTER)
    if outer is None or not outer.alias.startswith(_ALIAS_PREFIX):
        return
    with iproute("removing links", ignore=(errno.ENODEV,)) as ip:
        ip.link("del", index=outer.number)


# ---------------------------------------------------------------- Docker's filter


def missing_accept_commands(*, legacy_only: bool = False) -> list[list[str]]:
    """Commands by which the filter lets the mesh pass, [] where it does or filters nothing.

    Docker drops what is forwarded between links that are not its own, and an accept in another table cannot
    undo a drop. So our exceptions follow the jump to DOCKER-USER, as Docker's own do: what the administrator
    refuses there is refused. Without that jump (the Engine uses nftables, or is rewriting the chain just now)
    they come last, ahead of the policy only.
    `untold`: look only at chains that are not nftables', of whose changes the kernel tells nobody."""
    commands: list[list[str]] = []
    for program in _iptables_binaries(legacy_only=legacy_only):
        rules = _list_rules(program, _FORWARD)
        jump = f"-A {_FORWARD} -j {_DOCKER_USER}"
        if jump not in rules:
            absent = [rule for rule in _accept_rules() if rules and rule not in rules]
            commands += [[program, "-w", _XTABLES_WAIT, *rule.split()] for rule in absent]
            continue
        rules = [rule for rule in rules if rule.startswith("-A ")]
        before = rules[: rules.index(jump)]
        missing = [rule for rule in _accept_rules() if rule not in rules[len(before) :]]
        if not missing:
            continue
        # A former version had them at the top of the chain for users, past all rules of the administrator.
        stale = [rule for rule in _accept_rules(_DOCKER_USER) if rule in _list_rules(program, _DOCKER_USER)]
        stale += [rule for rule in _accept_rules() if rule in before]
        position = len(before) + 2 - sum(rule in before for rule in _accept_rules())
        commands += [[program, "-w", _XTABLES_WAIT, "-D", *rule.split()[1:]] for rule in stale]
        commands += [
            [program, "-w", _XTABLES_WAIT, "-I", _FORWARD, str(position), *rule.split()[2:]]
            for rule in missing
        ]
    return commands


def add_accept_rules(*, legacy_only: bool) -> None:
    """Add what the filter lacks; `untold` as in `docker_lacks`. Raises FabricError."""
    for command in missing_accept_commands(legacy_only=legacy_only):
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        if result.returncode:
            raise NetworkError(f"iptables refused the rule for the routing mesh: {result.stderr.strip()}")


def remove_accept_rules() -> None:
    """Take our rules out of the filter; missing is fine, and so is that the links went before."""
    for program in _iptables_binaries(all_families=True):
        for rule in (*_accept_rules(), *_accept_rules(_DOCKER_USER)):
            subprocess.run(
                [program, "-w", _XTABLES_WAIT, "-D", *rule.split()[1:]], capture_output=True, check=False
            )


def _list_rules(program: str, chain: str) -> list[str]:
    """The rules of a chain in order, after its policy if that drops; [] where there is none."""
    result = subprocess.run(
        [program, "-w", _XTABLES_WAIT, "-S", chain], capture_output=True, text=True, check=False
    )
    return [line for line in result.stdout.splitlines() if line.startswith(("-A ", f"-P {chain} DROP"))]


def _iptables_binaries(*, legacy_only: bool = False, all_families: bool = False) -> list[str]:
    """Unless `every`, the one for IPv6 only where the mesh has that: it takes a while to ask."""
    paths = [shutil.which(name, path=os.defpath + ":/usr/sbin:/sbin") for name in ("iptables", "ip6tables")]
    usable = [path for path in paths if path and not (legacy_only and "-nft-" in os.path.realpath(path))]
    if all_families or (paths[1] in usable and host_ipv6.is_mesh_enabled()):
        return usable
    return [item for item in usable if item != paths[1]]


def _accept_rules(chain: str = _FORWARD) -> list[str]:
    return [f"-A {chain} -{side} {OUTER} -j ACCEPT" for side in ("i", "o")]
