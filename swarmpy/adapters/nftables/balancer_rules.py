"""Rendering of a container namespace's load balancing ruleset as nft commands. Pure.

A service's chain keeps its name for the life of the service. Its rules are replaced in place, so a new
connection sees either the old rules or the new ones. The name encodes the VIP, so the kernel's chain list is
enough to find what to remove.
"""

import hashlib
import math
import re
from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache

from swarmpy.adapters.nftables import listeners
from swarmpy.model import codec
from swarmpy.ports import NetworkError, SandboxTable, VirtualService

TABLE = "inet swarmpy"
MAPS = ("vip4", "vip6")
USED_SETS = ("used4", "used6")
"""The VIPs to which the sandbox has begun a flow; see used_vips.py. The fingerprint leaves them out."""
USED_SET_RULES = (
    " set used4 { type ipv4_addr; flags dynamic, timeout; gc-interval 1h; }",
    " set used6 { type ipv6_addr; flags dynamic, timeout; gc-interval 1h; }",
)
"""No element expires. The kernel walks a dynamic set every second unless it has a `gc-interval`, which needs
the flag `timeout`. A `size` would allocate all buckets at once; without one, a set grows to 65,535 elements.
"""
IPVS_MARK_CHAIN = "marking"
"""Only the IPVS balancer's ruleset has this chain. Both balancers use the same table name."""
MARK = 0x53000000
"""Base of our packet marks and routing table IDs. The ingress node's number is added to it."""
MARK_MASK = 0xFF000000
MAX_ZONE = 0xFFFF
"""Conntrack zones are 16 bits wide."""
ADDRESS_RE = re.compile(r"[0-9.]+|[0-9a-f:]+(?:[0-9.]+)?")
MAC_RE = re.compile(r"(?:[0-9a-f]{2}:){5}[0-9a-f]{2}")
LINK_RE = re.compile(r"[A-Za-z0-9_.@-]{1,15}")
KEEP_TRACKING = "ct state invalid accept"
_RETURN_CHAINS = {
    "back_zone": "type filter hook prerouting priority -300;",
    "back_mark": "type filter hook prerouting priority -150;",
    "back_udp": "type nat hook prerouting priority -100;",
    "back_tcp": listeners.HOOK,
    "back_route": "type route hook output priority -150;",
    "back_only": "type filter hook output priority 0;",
}
ISOLATION_CHAINS = {
    "isolate_in": "type filter hook prerouting priority -310;",
    "isolate_out": "type filter hook output priority 10;",
}
INGRESS_LINK = "ing0"
"""The name that the Engine is going to give a container's link to the ingress network."""


@dataclass(frozen=True, slots=True)
class ReturnPath:
    """A sandbox's link and addresses for replies to routing mesh traffic.

    `link` and `address` are on the ingress network. `egress_address` belongs to the link of the default
    route, or is "". The fields ending in 6 are for IPv6. `fallback_gateway6` is the node that serves as the
    route of last resort (see policy_routing.py). `other_addresses` are the IPv4 addresses of the other links,
    on which a server may listen instead (see listeners.py).
    """

    link: str
    address: str
    egress_address: str = ""
    address6: str = ""
    egress_address6: str = ""
    fallback_gateway6: str = ""
    other_addresses: tuple[str, ...] = ()


@lru_cache(maxsize=64)  # the containers of a network get the same table in succession
def digest(table: Hashable) -> str:
    """Return a short digest of `table`, used to label its ruleset in the kernel."""
    return hashlib.blake2b(codec.encode(table), digest_size=8).hexdigest()


def validated(value: str, pattern: re.Pattern[str] = ADDRESS_RE) -> str:
    """Return `value` if it matches `pattern`, to prevent injection into a ruleset. Raises NetworkError."""
    if not pattern.fullmatch(value):
        raise NetworkError(
            f"invalid value {value!r} in a ruleset: expected an IP address, MAC address or link name"
        )
    return value


def chain_of(vip: str) -> str:
    """Return the name of a VIP's chain."""
    return ("v6." if ":" in vip else "v4.") + vip.replace(":", "_")


def vip_of(chain: str) -> str:
    """Return the VIP encoded in a chain name, or "" for any other chain."""
    return chain[3:].replace("_", ":") if chain[:3] in ("v4.", "v6.") else ""


def rotate_backends(backends: Sequence[str], seed: str) -> tuple[str, ...]:
    """Rotate `backends` by a hash of `seed`, so that clients do not all start with the same backend."""
    if not backends:
        return ()
    start = int.from_bytes(hashlib.blake2b(seed.encode(), digest_size=4).digest()) % len(backends)
    return tuple(backends[start:]) + tuple(backends[:start])


def render_full(table: SandboxTable, path: ReturnPath | None, seed: str) -> str:
    """Render commands that replace the whole ruleset."""
    lines = [f"table {TABLE}", f"delete table {TABLE}", *base_rules()]
    if path:
        lines += return_rules(table, path)
    if table.ingress_peers:
        lines += isolation_rules(table, path)
    for service in table.services:
        lines += _service_rules(service, seed)
    lines += _elements("add", (service.vip for service in table.services))
    return "\n".join(lines) + "\n"


def chain_names(table: SandboxTable, path: ReturnPath | None) -> tuple[str, ...]:
    """Return the names of all chains in the ruleset for `table`."""
    return (
        "out",
        "in",
        "used",
        *(_RETURN_CHAINS if path else ()),
        *(ISOLATION_CHAINS if table.ingress_peers else ()),
        *(chain_of(service.vip) for service in table.services),
    )


def base_rules() -> list[str]:
    """Return the rules common to all sandboxes.

    The kernel tracks connections only while some rule requires it. Without KEEP_TRACKING, removing the last
    service would break open connections.
    """
    return [
        f"table {TABLE} {{",
        " map vip4 { type ipv4_addr : verdict; }",
        " map vip6 { type ipv6_addr : verdict; }",
        *USED_SET_RULES,
        " chain used { type nat hook postrouting priority 90;"
        " ct status dnat meta nfproto ipv4 add @used4 { ct original ip daddr };"
        " ct status dnat meta nfproto ipv6 add @used6 { ct original ip6 daddr }; }",
        " chain out { type nat hook output priority -100; ip daddr vmap @vip4; ip6 daddr vmap @vip6; }",
        f" chain in {{ type nat hook input priority 100; {KEEP_TRACKING}; }}",
        "}",
    ]


def render_diff(
    table: SandboxTable,
    path: ReturnPath | None,
    seed: str,
    known: Mapping[str, VirtualService | None],
    *,
    rewrite_returns: bool,
) -> str:
    """Render an incremental update from `known` (services by VIP, None if unknown) to `table`.

    With `rewrite_returns`, the return path and isolation rules are also rewritten or removed.
    """
    desired = {service.vip: service for service in table.services}
    removed = [vip for vip in known if vip not in desired]
    lines = _elements("delete", removed)
    for vip in removed:
        lines += [f"flush chain {TABLE} {chain_of(vip)}", f"delete chain {TABLE} {chain_of(vip)}"]
    for vip, service in desired.items():
        if vip not in known or known[vip] != service:
            lines += _service_rules(service, seed, flush=vip in known)
    lines += _elements("add", (vip for vip in desired if vip not in known))
    if rewrite_returns:
        lines += return_rules(table, path) if path else remove_return_rules()
        lines += isolation_rules(table, path)
    return "\n".join(lines) + "\n"


def _service_rules(service: VirtualService, seed: str, *, flush: bool = False) -> list[str]:
    chain = chain_of(validated(service.vip))
    backends = rotate_backends([validated(backend) for backend in service.backends], f"{seed} {service.vip}")
    first = f"flush chain {TABLE} {chain}" if flush else f"add chain {TABLE} {chain}"
    family = "ip6" if ":" in service.vip else "ip"
    stable, canaries = split_backends(backends, service.canaries)
    rules = _balance_rules(family, stable)
    if canaries:
        rules.insert(0, f"{share_match(service.percent)} {round_robin_rules(family, canaries)[0]}")
    return [first, *(f"add rule {TABLE} {chain} {rule}" for rule in rules)]


def split_backends(backends: Sequence[str], canaries: Collection[str]) -> tuple[list[str], list[str]]:
    """Return the stable backends and the canaries, in order. If all are canaries, they count as stable."""
    stable = [one for one in backends if one not in canaries]
    return (stable, [one for one in backends if one in canaries]) if stable else (list(backends), [])


def share_match(percent: int) -> str:
    """Return a match for `percent` of the connections that reach it: evenly spaced, and never ahead of it."""
    period = 100 // math.gcd(percent, 100)
    slots = ", ".join(str(slot) for slot in range(period) if (slot + 1) * percent % 100 < percent)
    return f"numgen inc mod {period} {{ {slots} }}"


def _balance_rules(family: str, backends: Sequence[str]) -> list[str]:
    if not backends:
        return ["meta l4proto tcp reject with tcp reset", "reject"]
    return round_robin_rules(family, backends)


def round_robin_rules(family: str, backends: Sequence[str]) -> list[str]:
    """Return DNAT rules that distribute new connections round-robin.

    The last rule catches a connection that hits the map while it is being replaced, when its entries may
    already be invalid.
    """
    rules = [f"dnat {family} to {backends[0]}"]
    if len(backends) > 1:
        slots = ", ".join(f"{slot} : {backend}" for slot, backend in enumerate(backends))
        rules.insert(0, f"dnat {family} to numgen inc mod {len(backends)} map {{ {slots} }}")
    return rules


def _elements(verb: str, vips: Iterable[str]) -> list[str]:
    found: dict[str, list[str]] = {"vip4": [], "vip6": []}
    for vip in vips:
        found["vip6" if ":" in vip else "vip4"].append(f"{vip} : goto {chain_of(vip)}")
    return [
        f"{verb} element {TABLE} {name} {{ {', '.join(entries)} }}"
        for name, entries in found.items()
        if entries
    ]


def return_rules(table: SandboxTable, path: ReturnPath) -> list[str]:
    """Return rules that send each reply back through the node where the connection entered the mesh.

    That node is identified by the source MAC of its bridge. Connections through different nodes may have the
    same addresses and ports: conntrack zones separate them, and the `in` chain lets the kernel remap one
    source port. A UDP server replies from the address of the default route's link, which conntrack would not
    match, so requests are translated to that address. The IPv6 fallback route is only for replies: new
    connections over it are rejected.

    The kernel takes a reply's TCP MSS from the default route, before the reply is rerouted. So it is clamped
    here: the ingress network's MTU, to which nodes clamp it, may be larger than this container's.
    """
    link = f'iifname "{validated(path.link, LINK_RE)}"'
    zones = ", ".join(f"{validated(item.mac, MAC_RE)} : {item.number}" for item in table.returns)
    marks = ", ".join(f"{item.mac} : {MARK + item.number:#x}" for item in table.returns)
    is_mesh = f"ct mark and {MARK_MASK:#x} == {MARK:#x}"
    rules = [
        ("back_zone", f"{link} ct original zone set ether saddr map {{ {zones} }}"),
        ("back_mark", f"{link} ct state new ct mark set ether saddr map {{ {marks} }}"),
        ("back_route", f"{is_mesh} meta mark set ct mark"),
        ("back_only", f"{is_mesh} tcp flags syn / syn,rst tcp option maxseg size set rt mtu"),
    ]
    rules += (
        ("back_tcp", rule) for rule in listeners.redirect_rules(path.address, path.other_addresses, is_mesh)
    )
    if path.egress_address:
        rules.append(
            ("back_udp", f"{link} ip daddr {path.address} meta l4proto udp dnat ip to {path.egress_address}")
        )
    if path.egress_address6:
        dnat = f"ip6 daddr {validated(path.address6)} meta l4proto udp dnat ip6 to {path.egress_address6}"
        rules.append(("back_udp", f"{link} {dnat}"))
    if path.fallback_gateway6:
        new_outbound = (
            f'oifname "{path.link}" ct state new ip6 daddr != {validated(path.fallback_gateway6)} '
            f"rt ip6 nexthop {path.fallback_gateway6}"
        )
        rules.append(("back_only", f"{new_outbound} reject with icmpv6 no-route"))
    return _fill_chains(_RETURN_CHAINS, rules)


def remove_return_rules() -> list[str]:
    """Return commands that remove the return path chains."""
    return _remove_chains(_RETURN_CHAINS)


def isolation_rules(table: SandboxTable, path: ReturnPath | None) -> list[str]:
    """Return commands that let only nodes open connections on the ingress network, or that remove the rules.

    The mesh keeps the client's address, so a node is known by its MAC. ICMP passes, for neighbour discovery,
    path MTU discovery and `net doctor`. Conntrack calls an open TCP connection new when it picks it up again,
    so for TCP the flags decide. It also calls a datagram new that replies to a node's own address, since that
    has the ingress address as its source. Those pass, because nodes listen only on TCP there.
    """
    if not table.ingress_peers:
        return _remove_chains(ISOLATION_CHAINS)
    link = validated(path.link, LINK_RE) if path else INGRESS_LINK
    nodes = ", ".join(validated(mac, MAC_RE) for mac in table.ingress_peers)
    rules = [
        *((chain, "meta l4proto { icmp, ipv6-icmp } accept") for chain in ISOLATION_CHAINS),
        ("isolate_in", f'iifname "{link}" ether saddr != {{ {nodes} }} drop'),
        ("isolate_out", f'oifname "{link}" tcp flags syn / syn,ack reject with tcp reset'),
    ]
    for family, addresses in (
        ("ip", [validated(item.address) for item in table.returns]),
        ("ip6", [validated(item.address6) for item in table.returns if item.address6]),
    ):
        if addresses:
            rules.append(("isolate_out", f"{family} daddr {{ {', '.join(addresses)} }} accept"))
    rules.append(("isolate_out", f'oifname "{link}" meta l4proto != tcp ct state new reject'))
    return _fill_chains(ISOLATION_CHAINS, rules)


def _fill_chains(hooks: Mapping[str, str], rules: Iterable[tuple[str, str]]) -> list[str]:
    return [
        *(f"add chain {TABLE} {chain} {{ {hook} }}" for chain, hook in hooks.items()),
        *(f"flush chain {TABLE} {chain}" for chain in hooks),
        *(f"add rule {TABLE} {chain} {rule}" for chain, rule in rules),
    ]


def _remove_chains(hooks: Mapping[str, str]) -> list[str]:
    """Return commands that delete the chains. They add each first, since deleting a missing one fails."""
    return [*_fill_chains(hooks, ()), *(f"delete chain {TABLE} {chain}" for chain in hooks)]
