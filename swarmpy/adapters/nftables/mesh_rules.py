"""The rule sets of the routing mesh, as text of nft commands. Pure.

What belongs here: the host's rules and those of the ingress namespace. What does not: containers (balancer_rules.py).

The host sends what comes for a published port over a pair of links into the ingress namespace; from there it
goes on to a backend, with the client's address. Only a connection of the host itself gets another one: the
host's end of the pair has the same address on all nodes, so it leaves as the node's own ingress address.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from swarmpy.adapters.nftables.balancer_rules import KEEP_TRACKING, LINK_RE, MARK, rotate_backends, validated
from swarmpy.model import addressing
from swarmpy.ports import MeshPort, MeshTable, NetworkError

NAME = "swarmpy_mesh"
TABLE = f"inet {NAME}"
HOST_RULES_VERSION = 5
"""Another number where the host's rules for the same ports changed: those of a former version go."""
HOST_MAPS = ("pub", "pubat", "pubat6")
MAPS = ("pub",)
OUTER, INNER = "gwi", "gw0"
"""The pair of links: the host's end, and the ingress namespace's."""
_SNAT_MARK = MARK
"""Mark of connections that are made to come from the node (numbers of nodes begin at 1)."""
PROTOCOLS = ("tcp", "udp", "sctp")
HostPort = tuple[str, int, str]
RESTRICT_CHAIN = "shut"
"""The chain by which a host whose IPv6 forwarding we switched on is known."""
_ENGINE_BRIDGES = ("docker0", *(f"br-{digit:x}*" for digit in range(16)))
"""Their default names. What may be forwarded into them is for the Engine's rules to say."""
_RESTRICT_RULES = (
    f" chain {RESTRICT_CHAIN} {{ type filter hook forward priority 0; meta nfproto != ipv6 accept;"
    f' iifname "{OUTER}" accept; oifname "{OUTER}" accept;'
    # Frames that a bridge passes on were never the host's to forward, but may come by here; and containers of
    # the Engine's own networks have their way out, for which it would have switched forwarding on itself.
    ' meta iifkind "bridge" accept;'
    + "".join(f' oifname "{name}" accept;' for name in _ENGINE_BRIDGES)
    + " ct state established,related accept; ct status dnat accept; drop; }"
)


@dataclass(frozen=True, slots=True)
class VethPair:
    """Addresses of the pair of links; those of IPv6 are "" where nothing is published over it."""

    outer: str
    inner: str
    outer6: str = ""
    inner6: str = ""


# ---------------------------------------------------------------- the host


def interfaces(hosts: Iterable[HostPort]) -> tuple[str, ...]:
    """Names of the interfaces on which ports are published."""
    return tuple(sorted({bind for _, _, bind in hosts if addressing.is_interface(bind)}))


def expand_interfaces(
    hosts: Iterable[HostPort], addresses: Mapping[str, Iterable[str]]
) -> tuple[HostPort, ...]:
    """The ports, those on an interface at each address that it has: `places` are the interfaces'."""
    return tuple((protocol, port, address) for protocol, port, bind in hosts
                 for address in addresses.get(bind, (bind,)))  # fmt: skip


def render_host_full(hosts: Iterable[HostPort], pair: VethPair, *, restricted: bool = False) -> str:
    """All of the host's rules, instead of what is there. `shut`: the host forwarded nothing over IPv6 before
    it had to for the mesh, and forwards nothing else now.

    Link-local addresses mean something on one link only: nothing that comes to or from them could go on."""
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
        # The kernel refuses what comes from elsewhere for the loopback, but only after this. The node's own
        # connections to it are in the next chain.
        f" chain pre {{ type nat hook prerouting priority -110; ip daddr 127.0.0.0/8 accept; {local}; }}",
        # Of the loopback's addresses only 127.0.0.1 is published, and 127.0.1.1, which the machine's own name
        # stands for on Debian and Ubuntu: at others are the node's own name servers.
        " chain out { type nat hook output priority -110;"
        f" ip daddr {{ 127.0.0.2-127.0.1.0, 127.0.1.2-127.255.255.255 }} accept; {local}; }}",
        " chain post { type nat hook postrouting priority 90;"
        f' oifname "{OUTER}" fib saddr type local masquerade; {KEEP_TRACKING}; }}',
        # A port that is published at one address only would be open to whoever names the pair's own.
        " chain only { type filter hook forward priority 0;"
        f' oifname "{OUTER}" ct state new ct status and dnat != dnat drop; }}',
        *([_RESTRICT_RULES] if restricted else []),
        "}", *_host_elements("add", hosts), "",
    ])  # fmt: skip


def render_host_diff(hosts: Iterable[HostPort], known: Iterable[HostPort] | None) -> str:
    """From the ports that are known to be there (None: unknown ones) to these."""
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
    """Name of a port's chain. Raises FabricError."""
    return f"{_validate_protocol(port.protocol)}_{port.published:d}"


def _validate_protocol(name: str) -> str:
    if name not in PROTOCOLS:
        raise NetworkError(f"the protocol {name!r} cannot be published: only {', '.join(PROTOCOLS)} can")
    return name


def is_port_chain(chain: str) -> bool:
    """Whether the chain is one of a port."""
    return chain.partition("_")[0] in PROTOCOLS


def render_full(table: MeshTable, pair: VethPair, bridge: str) -> str:
    """All rules of the ingress namespace, instead of what is there."""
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
    """From the ports that are known to be there, by chain (None: unknown what they are), to the table's.
    `fixed`: the rules that belong to no port are written anew too."""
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
    """Containers of the ingress network may answer through this node, but not use it as their way out. A
    node's links may carry larger packets than the ingress network: connections are told when they begin."""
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
    """A port without backends has no rule: the namespace itself refuses, as nobody listens there."""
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
        rules += [f"{match_family} {rule}" for rule in _round_robin_rules(port, family, backends)]
    first = f"flush chain {TABLE} {chain}" if flush else f"add chain {TABLE} {chain}"
    return [first, *(f"add rule {TABLE} {chain} {rule}" for rule in rules)]


def _round_robin_rules(port: MeshPort, family: str, backends: Sequence[str]) -> list[str]:
    """As render.in_turn, with the port."""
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
