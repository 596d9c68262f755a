"""Packet marking with nftables, including the routing mesh's return path rules.

Each chain name encodes a VIP and its number, so the state can be recovered from the kernel's chain list.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from swarmpy.adapters.ipvs import half_close
from swarmpy.adapters.ipvs.diff import MARK, MASK, NO_BACKENDS, backends_of, has_no_backends, marks_of
from swarmpy.adapters.ipvs.fwmark import MarkState
from swarmpy.adapters.nftables import balancer_rules, fingerprint, libnftables, policy_routing, used_vips
from swarmpy.ports import SandboxTable

_TABLE = balancer_rules.TABLE.split()[1]
_VIP_CHAIN_PREFIXES = ("m4.", "m6.")
_IS_MARKED = f"meta mark and {MASK:#x} == {MARK:#x}"
_ICMP_REDIRECT = f"meta l4proto {{ icmp, ipv6-icmp }} {_IS_MARKED} redirect"
_RECORD_USE = f"{_IS_MARKED} add @used4 {{ ip daddr }}; {_IS_MARKED} add @used6 {{ ip6 daddr }}"
_MATCH_NO_BACKENDS = f"meta mark and {MASK | NO_BACKENDS:#x} == {MARK | NO_BACKENDS:#x}"


class _Chain(NamedTuple):
    """A VIP's marking chain, and the verdict map that points to it."""

    map: str
    vip: str
    name: str

    @classmethod
    def of(cls, vip: str, number: int) -> _Chain:
        kind = "6" if ":" in vip else "4"
        return cls(f"vip{kind}", vip, f"m{kind}.{number}.{vip.replace(':', '_')}")


class NftMarker:
    """Marks packets with nftables."""

    def __init__(self) -> None:
        self._fingerprints = fingerprint.FingerprintCache(_TABLE, balancer_rules.MAPS)

    def probe(self) -> None:
        """Load every kind of rule to check kernel support."""
        libnftables.run(
            _join_lines(_render_full(SandboxTable(), None, {"192.0.2.1": 1, "2001:db8::1": 2 | NO_BACKENDS}))
        )

    def read(self, sandbox: str, *, vips_only: bool = False) -> MarkState:
        """Return the marking state. A ruleset that lacks its chains counts as drift."""
        found = self._fingerprints.read(sandbox, final=not vips_only)
        numbers = {}
        for chain in found.chains:
            if chain.startswith(_VIP_CHAIN_PREFIXES):
                _, number, vip = chain.split(".", 2)
                numbers[vip.replace("_", ":")] = int(number)
        intact = bool(found.label) and {balancer_rules.IPVS_MARK_CHAIN, half_close.CHAIN} <= set(found.chains)
        if intact and not vips_only:
            intact = found.env_digest == fingerprint.digest(policy_routing.environment())
        return MarkState(numbers, found.label if intact else "", found, vips_only=vips_only)

    def label(self, table: SandboxTable) -> str:
        """Return a digest of the VIPs, whether each has backends, the return path and the isolation."""
        vips = sorted((vip, not backends) for vip, backends in backends_of(table).items())
        ingress = table.ingress_address, table.returns, table.ingress_address6, *table.ingress_peers
        return fingerprint.digest((vips, *ingress))

    def write(
        self, sandbox: str, table: SandboxTable, numbers: Mapping[str, int], current: MarkState
    ) -> None:
        """Update the rules in one transaction, and record their fingerprint."""
        policy_routing.validate_returns(table.returns, balancer_rules.MAX_ZONE)
        label = self.label(table)
        if current.label == label and current.numbers == numbers:
            return
        if current.vips_only and current.label and current.fingerprint:
            written = _update_vips(current.fingerprint, current.numbers, numbers, label)
            self._fingerprints.store(sandbox, written)
            return
        path = policy_routing.find_return_path(table)
        env_digest = fingerprint.digest(policy_routing.apply_return_routes(table, path))
        if current.label and current.fingerprint:
            lines = _render_diff(current.numbers, numbers)
            lines += (
                balancer_rules.return_rules(table, path) if path else balancer_rules.remove_return_rules()
            )
            lines += balancer_rules.isolation_rules(table, path)
            libnftables.run(current.fingerprint.delete_commands(balancer_rules.TABLE) + _join_lines(lines))
        else:
            libnftables.run(_join_lines(_render_full(table, path, numbers)))
            used_vips.record_existing(numbers.keys())
        self._fingerprints.store(sandbox, fingerprint.write(_TABLE, balancer_rules.MAPS, label, env_digest))

    def clear(self, sandbox: str) -> None:
        """Remove the marking rules and return routes."""
        self._fingerprints.forget(sandbox)
        policy_routing.apply_return_routes(SandboxTable(), None)
        if fingerprint.read(_TABLE, balancer_rules.MAPS).chains:
            libnftables.run(f"delete table {balancer_rules.TABLE}\n")


def _render_full(
    table: SandboxTable, path: balancer_rules.ReturnPath | None, numbers: Mapping[str, int]
) -> list[str]:
    return [
        f"table {balancer_rules.TABLE}",
        f"delete table {balancer_rules.TABLE}",
        f"table {balancer_rules.TABLE} {{",
        " map vip4 { type ipv4_addr : verdict; }",
        " map vip6 { type ipv6_addr : verdict; }",
        *balancer_rules.USED_SET_RULES,
        f" chain {balancer_rules.IPVS_MARK_CHAIN} {{ type route hook output priority -150;"
        # Packets translated by IPVS pass here again. Clear the mark to reroute them by address only.
        f" {_IS_MARKED} meta mark set 0;"
        " ip daddr vmap @vip4; ip6 daddr vmap @vip6; }",
        f" chain out {{ type nat hook output priority -100; {_RECORD_USE}; {_ICMP_REDIRECT}; }}",
        " chain refuse { type filter hook output priority 0;"
        f" {_MATCH_NO_BACKENDS} meta l4proto tcp reject with tcp reset; {_MATCH_NO_BACKENDS} reject; }}",
        f" chain in {{ type nat hook input priority 100; {balancer_rules.KEEP_TRACKING}; }}",
        *half_close.RULES,
        "}",
        *(balancer_rules.return_rules(table, path) if path else ()),
        *(balancer_rules.isolation_rules(table, path) if table.ingress_peers else ()),
        *_add_chains(_Chain.of(vip, number) for vip, number in numbers.items()),
    ]


def _update_vips(
    current: fingerprint.Fingerprint, before: Mapping[str, int], after: Mapping[str, int], label: str
) -> fingerprint.Fingerprint:
    """Update only the VIPs' chains, without reading the ruleset back."""
    commands = current.delete_commands(balancer_rules.TABLE) + _join_lines(_render_diff(before, after))
    chains = [chain for chain in current.chains if not chain.startswith(_VIP_CHAIN_PREFIXES)]
    chains += [_Chain.of(vip, number).name for vip, number in after.items()]
    return fingerprint.update(
        _TABLE, commands, fingerprint.Fingerprint(tuple(chains), label, current.env_digest)
    )


def _render_diff(before: Mapping[str, int], after: Mapping[str, int]) -> list[str]:
    lines = []
    unchanged = {vip for vip in after if before.get(vip) == after[vip]}
    for vip in before.keys() - unchanged:
        chain = _Chain.of(vip, before[vip])
        lines += [
            f"delete element {balancer_rules.TABLE} {chain.map} {{ {vip} }}",
            f"flush chain {balancer_rules.TABLE} {chain.name}",
            f"delete chain {balancer_rules.TABLE} {chain.name}",
        ]
    return lines + _add_chains(_Chain.of(vip, after[vip]) for vip in after.keys() - unchanged)


def _add_chains(chains: Iterable[_Chain]) -> list[str]:
    lines = []
    elements: dict[str, list[str]] = {}
    for chain in chains:
        number = int(chain.name.split(".")[1])
        connections, datagrams = marks_of(chain.vip, number & ~NO_BACKENDS)
        rules = [
            f"meta l4proto udp meta mark set {datagrams:#x}",
            f"meta l4proto != udp meta mark set {connections:#x}",
        ]
        if has_no_backends(number):
            rules.append(f"ct state new meta mark set {connections | NO_BACKENDS:#x}")
        lines += [
            f"add chain {balancer_rules.TABLE} {chain.name}",
            *(f"add rule {balancer_rules.TABLE} {chain.name} {rule}" for rule in rules),
        ]
        vip = balancer_rules.validated(chain.vip)
        elements.setdefault(chain.map, []).append(f"{vip} : goto {chain.name}")
    for name, entries in elements.items():
        lines.append(f"add element {balancer_rules.TABLE} {name} {{ {', '.join(entries)} }}")
    return lines


def _join_lines(lines: Iterable[str]) -> str:
    return "\n".join(lines) + "\n"
