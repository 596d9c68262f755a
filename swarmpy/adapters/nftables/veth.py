"""The veth pair between the host and the ingress namespace, and its exceptions in Docker's iptables rules.

The host end is identified by its alias, which contains the network ID.

Changes use pyroute2, except for creating the veth pair and setting its alias, which must be one batch. `link`
uses raw netlink: it runs many times in each mesh update, which a started task waits for to receive traffic.
"""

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
from itertools import takewhile
from typing import NamedTuple

from swarmpy.adapters.linux import ip_config, netlink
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
"""The link group attribute, and the group that `mark_forwarding_restricted` sets."""
_CANDIDATE_SUBNETS = ("172.30.0.0/30", "172.31.255.252/30", "10.255.255.252/30", "192.168.255.252/30",
           "100.127.255.252/30", "198.19.255.252/30")  # fmt: skip
_FORWARD, _DOCKER_USER = "FORWARD", "DOCKER-USER"
_REFUSING_ALL = ("-A FORWARD -j REJECT", "-A FORWARD -j DROP")
_XTABLES_WAIT = "2"
"""Seconds to wait for the xtables lock. Short, because a hung holder would stall all of the node's network
updates. A failed check or change is retried soon.
"""


class Link(NamedTuple):
    """A link in the calling thread's namespace. `number` is its interface index."""

    number: int
    up: bool
    alias: str
    mac: str
    group: int


def link(name: str) -> Link | None:
    """Return the link called `name`, or None."""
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
    """Return the network ID in the host end's alias, or "" if there is none. Call in the host namespace."""
    outer = link(OUTER)
    return outer.alias.removeprefix(_ALIAS_PREFIX) if outer and outer.alias.startswith(_ALIAS_PREFIX) else ""


def is_forwarding_restricted() -> bool:
    """Return whether IPv6 forwarding was off before the mesh enabled it. See `mark_forwarding_restricted`."""
    outer = link(OUTER)
    return bool(ingress_network_id()) and outer is not None and outer.group == _RESTRICTED_GROUP


def mark_forwarding_restricted() -> None:
    """Record in the host end's link group that IPv6 forwarding was off.

    The group survives a ruleset flush and disappears with the mesh. Raises NetworkError.
    """
    outer = link(OUTER)
    if outer is not None and outer.group != _RESTRICTED_GROUP:
        with iproute(f"set the link group of {OUTER}") as ip:
            ip.link("set", index=outer.number, group=_RESTRICTED_GROUP)


def ensure(network_id: str, netns_path: str, with_ipv6: bool) -> VethPair:
    """Create or repair the veth pair to the ingress namespace at `netns_path`.

    Call in the host namespace. Raises NetworkError.
    """
    pair = _ensure(network_id, netns_path)
    if not with_ipv6:
        return pair
    outer6, inner6 = _ipv6_addresses(network_id)
    run_in_netns(netns_path, _bring_up, INNER, inner6)
    _bring_up(OUTER, outer6)
    return replace(pair, outer6=outer6, inner6=inner6)


def _ipv6_addresses(network_id: str) -> tuple[str, str]:
    """Derive the pair's two addresses in a unique local prefix (RFC 4193). They are the same on all nodes."""
    digest = hashlib.sha1(f"pair {network_id}".encode(), usedforsecurity=False).digest()
    base = (0xFD << 120) | (int.from_bytes(digest[-5:]) << 80)
    return str(ipaddress.IPv6Address(base + 1)), str(ipaddress.IPv6Address(base + 2))


def add_link_local(name: str) -> None:
    """Add the link-local address derived from the link's MAC (RFC 4291).

    IPv6 forwarding needs it for neighbor discovery, and links in overlay namespaces do not get one
    automatically. Raises NetworkError.
    """
    device = link(name)
    if device is None:
        return
    mac = bytes.fromhex(device.mac)
    raw = b"\xfe\x80" + bytes(6) + bytes([mac[0] ^ 2]) + mac[1:3] + b"\xff\xfe" + mac[3:]
    address = str(ipaddress.IPv6Address(raw))
    if not any(item.link == device.number and item.address == address for item in ip_config.addresses()):
        _bring_up(name, address)


def _ensure(network_id: str, netns_path: str) -> VethPair:
    existing = link(OUTER)
    if existing and not existing.alias.startswith(_ALIAS_PREFIX):
        raise NetworkError(f"link {OUTER} already exists and is not managed by swarmpy: rename or remove it")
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
        # One batch, so that a crash cannot leave a pair without its alias, which would never be cleaned up.
        messages = [Message(_NEW_LINK, CREATE | EXCL, body + mac + info), Message(_NEW_LINK, 0, body + alias)]
        with Netlink(netlink.ROUTE) as nl:
            nl.execute(messages, "create the veth pair to the ingress network")
    finally:
        os.close(fd)
    run_in_netns(netns_path, _bring_up, INNER, inner)
    _bring_up(OUTER, outer)
    return VethPair(outer, inner)


def _existing_pair(index: int) -> VethPair | None:
    for address in ip_config.addresses():
        if address.link == index and address.prefix == 30:
            subnet = ipaddress.IPv4Network((address.address, 30), strict=False)
            outer, inner = (str(host) for host in subnet.hosts())
            return VethPair(outer, inner) if address.address == outer else None
    return None


def _inner_has_address(address: str) -> bool:
    return ip_config.link_with_address(address) == INNER


def _used_subnets() -> list[ipaddress.IPv4Network]:
    """Return the IPv4 subnets covered by the namespace's addresses and routes."""
    covered = [
        ipaddress.IPv4Network((address.address, address.prefix), strict=False)
        for address in ip_config.addresses()
        if ":" not in address.address
    ]
    return covered + [
        ipaddress.IPv4Network(route.destination, strict=False)
        for route in ip_config.routes()
        if route.destination
    ]


def _pick_subnet(inner: Iterable[ipaddress.IPv4Network]) -> ipaddress.IPv4Network:
    taken = [*inner, *_used_subnets()]
    for cidr in _CANDIDATE_SUBNETS:
        subnet = ipaddress.IPv4Network(cidr)
        if not any(subnet.overlaps(other) for other in taken):
            return subnet
    raise NetworkError(
        f"no free subnet for the veth pair to the ingress network: {', '.join(_CANDIDATE_SUBNETS)} are "
        "all in use on this host; free one of them"
    )


def _bring_up(name: str, address: str) -> None:
    index = socket.if_nametoindex(name)
    length, flags = (64, _NODAD) if ":" in address else (30, 0)
    if flags:
        ip_config.write_sysctl(f"ipv6/conf/{name}/disable_ipv6", "0")
    current = link(name)
    if current and current.up and ip_config.Address(index, address, length) in ip_config.addresses():
        return  # the usual case in a mesh update, and cheaper to check than to set again
    operation = f"configure {name} with address {address}"
    with iproute(operation, ignore=(errno.EEXIST,)) as ip:
        ip.addr("add", index=index, address=address, prefixlen=length, flags=flags)
    with iproute(operation) as ip:
        ip.link("set", index=index, state="up")


def remove() -> None:
    """Remove the veth pair if swarmpy manages it. Call in the host namespace."""
    outer = link(OUTER)
    if outer is None or not outer.alias.startswith(_ALIAS_PREFIX):
        return
    with iproute("remove the veth pair to the ingress network", ignore=(errno.ENODEV,)) as ip:
        ip.link("del", index=outer.number)


# ---------------------------------------------------------------- Docker's iptables rules


def missing_accept_commands(*, legacy_only: bool = False) -> list[list[str]]:
    """Return the iptables commands needed to let mesh traffic through the FORWARD chain, if any.

    Docker drops traffic forwarded between links that it does not own, and an accept in another table cannot
    undo a drop. Our exceptions follow the jump to DOCKER-USER, as Docker's do, so the administrator's rules
    there still apply. Without that jump (the Engine uses nftables, or is rewriting the chain) they come last,
    ahead of only the policy or a rule that refuses everything, as in Oracle Cloud's images.

    With `legacy_only`, check only legacy iptables, whose changes produce no netlink notifications.
    """
    commands: list[list[str]] = []
    for program in _iptables_binaries(legacy_only=legacy_only):
        listed = _list_rules(program, _FORWARD)
        rules = [rule for rule in listed if rule.startswith("-A ")]
        jump = f"-A {_FORWARD} -j {_DOCKER_USER}"
        start = rules.index(jump) + 1 if jump in rules else 0
        reached = list(takewhile(lambda rule: not rule.startswith(_REFUSING_ALL), rules[start:]))
        missing = [rule for rule in _accept_rules() if listed and rule not in reached]
        if not missing:
            continue
        # Older versions put the rules at the top of DOCKER-USER, bypassing the administrator's rules.
        stale = [rule for rule in _accept_rules(_DOCKER_USER) if rule in _list_rules(program, _DOCKER_USER)]
        stale += [
            rule for rule in _accept_rules() if rule in rules[:start] or (rule in missing and rule in rules)
        ]
        position = (start or len(reached)) + 1 - sum(rule in rules[:start] for rule in _accept_rules())
        commands += [[program, "-w", _XTABLES_WAIT, "-D", *rule.split()[1:]] for rule in stale]
        commands += [
            [program, "-w", _XTABLES_WAIT, "-I", _FORWARD, str(position), *rule.split()[2:]]
            for rule in missing
        ]
    return commands


def add_accept_rules(*, legacy_only: bool) -> None:
    """Run the commands from `missing_accept_commands`. Raises NetworkError."""
    for command in missing_accept_commands(legacy_only=legacy_only):
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        if result.returncode:
            raise NetworkError(f"iptables rejected the routing mesh rule: {result.stderr.strip()}")


def remove_accept_rules() -> None:
    """Remove our iptables rules. The rules and the links may already be gone."""
    for program in _iptables_binaries(all_families=True):
        for rule in (*_accept_rules(), *_accept_rules(_DOCKER_USER)):
            subprocess.run(
                [program, "-w", _XTABLES_WAIT, "-D", *rule.split()[1:]], capture_output=True, check=False
            )


def _list_rules(program: str, chain: str) -> list[str]:
    """Return a chain's rules in order, preceded by its policy if that is DROP; [] for a missing chain."""
    result = subprocess.run(
        [program, "-w", _XTABLES_WAIT, "-S", chain], capture_output=True, text=True, check=False
    )
    return [line for line in result.stdout.splitlines() if line.startswith(("-A ", f"-P {chain} DROP"))]


def _iptables_binaries(*, legacy_only: bool = False, all_families: bool = False) -> list[str]:
    """Return the iptables programs to run.

    Each run is slow, so ip6tables is included only if the mesh uses IPv6 or `all_families` is set.
    """
    if legacy_only and not _has_legacy_tables():
        return []
    paths = [shutil.which(name, path=os.defpath + ":/usr/sbin:/sbin") for name in ("iptables", "ip6tables")]
    usable = [path for path in paths if path and not (legacy_only and "-nft-" in os.path.realpath(path))]
    if all_families or (paths[1] in usable and host_ipv6.is_mesh_enabled()):
        return usable
    return [item for item in usable if item != paths[1]]


def _has_legacy_tables() -> bool:
    """Return whether legacy iptables may have rules here. That is much faster than finding its programs."""
    for family in ("ip", "ip6"):
        path = f"/proc/thread-self/net/{family}_tables_names"
        try:
            with open(path, "rb", buffering=0) as names:
                if names.read(1):
                    return True
        except FileNotFoundError:
            continue  # the kernel's module is not loaded
        except PermissionError:
            return True
    return False


def _accept_rules(chain: str = _FORWARD) -> list[str]:
    return [f"-A {chain} -{side} {OUTER} -j ACCEPT" for side in ("i", "o")]
