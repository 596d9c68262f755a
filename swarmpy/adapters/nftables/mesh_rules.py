"""Rendering of the routing mesh's rulesets, for the host and the ingress namespace, as nft commands. Pure.

The host DNATs traffic for a published port over a veth pair into the ingress namespace, which forwards it to
a backend and preserves the client's address. Connections from the host itself are SNATed to the node's
ingress address, because the host end of the pair has the same address on all nodes.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from swarmpy.adapters.linux.conntrack import HALF_CLOSED_TIMEOUT
from swarmpy.adapters.nftables.balancer_rules import (
    KEEP_TRACKING,
    LINK_RE,
    MARK,
    rotate_backends,
    share_match,
    split_backends,
    validated,
)
from swarmpy.model.network import addressing
from swarmpy.ports import MeshPort, MeshTable, NetworkError

NAME = "swarmpy_mesh"
TABLE = f"inet {NAME}"
HOST_RULES_VERSION = 6
"""Increment this when the host rules for the same ports change, so that older rulesets are replaced."""
HOST_MAPS = ("pub", "pubat", "pubat6")
MAPS = ("pub",)
OUTER, INNER = "gwi", "gw0"
"""Names of the veth pair's ends, in the host and in the ingress namespace."""
_SNAT_MARK = MARK
"""Conntrack mark of connections to SNAT to the node's address. Unused otherwise: node numbers start at 1."""
PROTOCOLS = ("tcp", "udp", "sctp")
HostPort = tuple[str, int, str]
RESTRICT_CHAIN = "shut"
"""Restricts IPv6 forwarding. Its presence shows that swarmpy enabled forwarding on this host."""
_ENGINE_BRIDGES = ("docker0", *(f"br-{digit:x}*" for digit in range(16)))
"""Default names of the Engine's bridges. The Engine's rules control forwarding into them."""
_RESTRICT_RULES = (
    f" chain {RESTRICT_CHAIN} {{ type filter hook forward priority 0; meta nfproto != ipv6 accept;"
    f' iifname "{OUTER}" accept; oifname "{OUTER}" accept;'
    # Bridged frames may pass this hook, although the host does not route them. Containers on the Engine's
    # networks also keep their outbound access, for which the Engine would have enabled forwarding.
    ' meta iifkind "bridge" accept;'
    + "".join(f' oifname "{name}" accept;' for name in _ENGINE_BRIDGES)
    + " ct state established,related accept; ct status dnat accept; drop; }"
)


@dataclass(frozen=True, slots=True)
class VethPair:
    """Addresses of the veth pair. The IPv6 addresses are "" if the mesh does not use IPv6."""

    outer: str
    inner: str
    outer6: str = ""
    inner6: str = ""


# ---------------------------------------------------------------- the host


def interfaces(hosts: Iterable[HostPort]) -> tuple[str, ...]:
    """Return the names of the interfaces on which ports are published."""
    return tuple(sorted({bind for _, _, bind in hosts if addressing.is_interface(bind)}))


def expand_interfaces(
    hosts: Iterable[HostPort], addresses: Mapping[str, Iterable[str]]
) -> tuple[HostPort, ...]:
    """Replace each port bound to an interface with one port for each of that interface's `addresses`."""
    return tuple((protocol, port, address) for protocol, port, bind in hosts
                 for address in addresses.get(bind, (bind,)))  # fmt: skip


def render_host_full(hosts: Iterable[HostPort], pair: VethPair, *, restricted: bool = False) -> str:
    """Render commands that replace the host's whole ruleset.

    `restricted` means that IPv6 forwarding was off before the mesh enabled it, so unrelated traffic must not
    be forwarded. Link-local traffic is excluded from the mesh because it cannot be routed.
    """
    local = "meta nfproto ipv4 fib daddr type local goto pick"
    if pair.inner6:
        local += "; ip6 saddr != fe80::/10 ip6 daddr != fe80::/10 fib daddr type local goto pick"
    dnat6 = f" meta nfproto ipv6 dnat ip6 to {pair.inner6};" if pair.inner6 else ""
    return "\n".join([
        f"table {TABLE}", f"delete table {TABLE}", f"table {TABLE} {{",
        " map pub { type inet_proto . inet_service : verdict; }",
        " map pubat { type ipv4_addr . inet_proto . inet_service : verdict; }",
        " map pubat6 { type ipv6_addr . inet_proto . inet_service : verdict; }",
        f" chain enter {{ meta nfproto ipv4 dnat ip to {pair.inner};{dnat6} }}",
        " chain pick { meta l4proto . th dport vmap @pub;"
        " ip daddr . meta l4proto . th dport vmap @pubat;"
        " ip6 daddr . meta l4proto . th dport vmap @pubat6; }",
        # The kernel drops external packets for loopback addresses only after this hook. Local connections to
        # them use the next chain.
        f" chain pre {{ type nat hook prerouting priority -110; ip daddr 127.0.0.0/8 accept; {local}; }}",
        # Of 127.0.0.0/8, publish only on 127.0.0.1 and on 127.0.1.1, the hostname's address on Debian and
        # Ubuntu. Local DNS resolvers listen on other addresses.
        " chain out { type nat hook output priority -110;"
        f" ip daddr {{ 127.0.0.2-127.0.1.0, 127.0.1.2-127.255.255.255 }} accept; {local}; }}",
        " chain post { type nat hook postrouting priority 90;"
        f' oifname "{OUTER}" fib saddr type local masquerade; {KEEP_TRACKING}; }}',
        # Otherwise a port published on one address would be reachable through the veth's address.
        " chain only { type filter hook forward priority 0;"
        f' oifname "{OUTER}" ct state new ct status and dnat != dnat drop; }}',
        *([_RESTRICT_RULES] if restricted else []),
        "}", *_host_elements("add", hosts), "",
    ])  # fmt: skip


def render_timeout_policy() -> str:
    """Render commands that extend the timeout of half-closed connections, for the mesh's flows only.

    They need a kernel with CONFIG_NF_CONNTRACK_TIMEOUT, and the `enter` chain of `render_host_full`.
    """
    policy = f"protocol tcp; policy = {{ close_wait: {HALF_CLOSED_TIMEOUT} }};"
    return (
        f"table {TABLE} {{\n ct timeout half_closed {{ {policy} }}\n}}\n"
        f'insert rule {TABLE} enter meta l4proto tcp ct timeout set "half_closed"\n'
    )


def render_host_diff(hosts: Iterable[HostPort], known: Iterable[HostPort] | None) -> str:
    """Render an incremental update from the `known` ports (None if unknown) to `hosts`."""
    desired = set(hosts)
    if known is None:
        lines = [*(f"flush map {TABLE} {item}" for item in HOST_MAPS), *_host_elements("add", desired)]
    else:
        current = set(known)
        lines = [*_host_elements("delete", current - desired), *_host_elements("add", desired - current)]
    return "\n".join([*lines, ""])


def _host_elements(verb: str, hosts: Iterable[HostPort]) -> list[str]:
    found: dict[str, list[str]] = {item: [] for item in HOST_MAPS}
    for protocol, port, address in sorted(set(hosts)):
        key = f"{_validate_protocol(protocol)} . {port:d} : goto enter"
        if address:
            found["pubat6" if ":" in address else "pubat"].append(f"{validated(address)} . {key}")
        else:
            found["pub"].append(key)
    return [f"{verb} element {TABLE} {one} {{ {', '.join(entries)} }}"
            for one, entries in found.items() if entries]  # fmt: skip


# ---------------------------------------------------------------- the ingress namespace


def chain_of(port: MeshPort) -> str:
    """Return the name of a port's chain. Raises NetworkError."""
    return f"{_validate_protocol(port.protocol)}_{port.published:d}"


def _validate_protocol(name: str) -> str:
    if name not in PROTOCOLS:
        raise NetworkError(f"cannot publish protocol {name!r}: use one of {', '.join(PROTOCOLS)}")
    return name


def is_port_chain(chain: str) -> bool:
    """Return whether `chain` belongs to a published port."""
    return chain.partition("_")[0] in PROTOCOLS


def render_full(table: MeshTable, pair: VethPair, bridge: str) -> str:
    """Render commands that replace the ingress namespace's whole ruleset."""
    lines = [
        f"table {TABLE}", f"delete table {TABLE}", f"table {TABLE} {{",
        " map pub { type inet_proto . inet_service : verdict; }",
        " chain pre { type nat hook prerouting priority -100;"
        f' iifname "{INNER}" meta l4proto . th dport vmap @pub; {KEEP_TRACKING}; }}',
        " chain forth { type filter hook forward priority 0; }",
        " chain post { type nat hook postrouting priority 100; }",
        "}",
    ]  # fmt: skip
    lines += _static_rules(table, pair, bridge)
    for port in table.ports:
        lines += _port_rules(port, table)
    return "\n".join([*lines, *_elements("add", map(chain_of, table.ports)), ""])


def render_diff(
    table: MeshTable,
    pair: VethPair,
    bridge: str,
    known: Mapping[str, MeshPort | None],
    *,
    rewrite_static: bool,
) -> str:
    """Render an incremental update from `known` (ports by chain, None if unknown) to `table`.

    With `rewrite_static`, the rules that belong to no port are also rewritten.
    """
    desired = {chain_of(port): port for port in table.ports}
    removed = [chain for chain in known if chain not in desired]
    lines = _elements("delete", removed)
    for chain in removed:
        lines += [f"flush chain {TABLE} {chain}", f"delete chain {TABLE} {chain}"]
    for chain, port in desired.items():
        if known.get(chain) != port:
            lines += _port_rules(port, table, flush=chain in known)
    lines += _elements("add", (chain for chain in desired if chain not in known))
    if rewrite_static:
        lines += [f"flush chain {TABLE} {chain}" for chain in ("forth", "post")] + _static_rules(
            table, pair, bridge
        )
    return "\n".join([*lines, ""])


def _static_rules(table: MeshTable, pair: VethPair, bridge: str) -> list[str]:
    """Return the rules that belong to no port.

    Containers on the ingress network may reply through this node, but may not use it as a gateway. The TCP
    MSS is clamped because the node's links may have a larger MTU than the ingress network.
    """
    rules = [
        f'forth iifname != "{INNER}" ct state new drop',
        "forth tcp flags syn / syn,rst tcp option maxseg size set rt mtu",
    ]
    node_ip = next((address for address in table.addresses if ":" not in address), "")
    if node_ip:
        out = f'post oifname "{validated(bridge, LINK_RE)}"'
        rules += [f"{out} ip saddr {pair.outer} snat ip to {validated(node_ip)}",
                  f"{out} ct mark {_SNAT_MARK:#x} meta nfproto ipv4 snat ip to {node_ip}"]  # fmt: skip
    node_ip6 = next((address for address in table.addresses if ":" in address), "")
    if node_ip6 and pair.outer6:
        out = f'post oifname "{validated(bridge, LINK_RE)}"'
        rules += [f"{out} ip6 saddr {pair.outer6} snat ip6 to {validated(node_ip6)}",
                  f"{out} ct mark {_SNAT_MARK:#x} meta nfproto ipv6 snat ip6 to {node_ip6}"]  # fmt: skip
    return [f"add rule {TABLE} {rule}" for rule in rules]


def _port_rules(port: MeshPort, table: MeshTable, *, flush: bool = False) -> list[str]:
    """Return a port's chain. Without backends it is empty, and the namespace itself refuses connections."""
    chain = chain_of(port)
    rules: list[str] = []
    for family in ("ip", "ip6"):
        candidates = [
            validated(backend) for backend in port.backends if (":" in backend) == (family == "ip6")
        ]
        backends = rotate_backends(candidates, f"{table.addresses} {chain}")
        match_family = "meta nfproto ipv4" if family == "ip" else "meta nfproto ipv6"
        if backends and port.snat:
            rules.append(f"{match_family} ct mark set {_SNAT_MARK:#x}")
        stable, canaries = split_backends(backends, port.canaries)
        if canaries:
            dnat = _round_robin_rules(port, family, canaries)[0]
            rules.append(f"{match_family} {share_match(port.percent)} {dnat}")
        rules += [f"{match_family} {rule}" for rule in _round_robin_rules(port, family, stable)]
    first = f"flush chain {TABLE} {chain}" if flush else f"add chain {TABLE} {chain}"
    return [first, *(f"add rule {TABLE} {chain} {rule}" for rule in rules)]


def _round_robin_rules(port: MeshPort, family: str, backends: Sequence[str]) -> list[str]:
    """Like `balancer_rules.round_robin_rules`, but also translate the destination port."""
    if not backends:
        return []
    protocol, target_ports = f"meta l4proto {port.protocol}", port.backend_ports()
    first = backends[0] if family == "ip" else f"[{backends[0]}]"
    rules = [f"{protocol} dnat {family} to {first}:{target_ports[backends[0]]:d}"]
    if len(backends) > 1:
        slots = ", ".join(f"{slot} : {one} . {target_ports[one]:d}" for slot, one in enumerate(backends))
        rules.insert(0, f"{protocol} dnat {family} to numgen inc mod {len(backends)} map {{ {slots} }}")
    return rules


def _elements(verb: str, chains: Iterable[str]) -> list[str]:
    entries = [f"{chain.replace('_', ' . ')} : goto {chain}" for chain in chains]
    return [f"{verb} element {TABLE} pub {{ {', '.join(entries)} }}"] if entries else []
