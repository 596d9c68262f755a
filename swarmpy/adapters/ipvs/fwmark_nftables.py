"""Marks by nftables, with the returns of the routing mesh.

What belongs here: rule sets and their seal. What does not: numbers of virtual addresses (diff.py). The name
of a chain holds the virtual address and its number, so that the kernel's own list of chains tells all.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from swarmpy.adapters.ipvs.diff import EMPTY, MARK, MASK, backends_of, is_empty, marks_of
from swarmpy.adapters.ipvs.fwmark import Held
from swarmpy.adapters.nftables import balancer_rules, fingerprint, libnftables, policy_routing
from swarmpy.ports import SandboxTable

_TABLE = balancer_rules.TABLE.split()[1]
_REMEMBERED = 4096
_ECHO = f"meta l4proto {{ icmp, ipv6-icmp }} meta mark and {MASK:#x} == {MARK:#x} redirect"
_EMPTY = f"meta mark and {MASK | EMPTY:#x} == {MARK | EMPTY:#x}"


class _Chain(NamedTuple):
    """The chain of a virtual address."""

    map: str
    vip: str
    name: str

    @classmethod
    def of(cls, vip: str, number: int) -> _Chain:
        kind = "6" if ":" in vip else "4"
        return cls(f"vip{kind}", vip, f"m{kind}.{number}.{vip.replace(':', '_')}")


class NftMarks:
    """Rules of nftables."""

    def __init__(self) -> None:
        self._left: dict[str, fingerprint.Seal] = {}

    def probe(self) -> None:
        """Load every kind of rule."""
        libnftables.run(_text(_whole(SandboxTable(), None, {"192.0.2.1": 1, "2001:db8::1": 2 | EMPTY})))

    def read(self, sandbox: str) -> Held:
        """What there is; a rule set of the other balancer counts as none of ours."""
        found = fingerprint.read(_TABLE, balancer_rules.MAPS, self._left.get(sandbox))
        numbers = {}
        for chain in found.chains:
            if chain.startswith(("m4.", "m6.")):
                _, number, vip = chain.split(".", 2)
                numbers[vip.replace("_", ":")] = int(number)
        whole = bool(found.label) and balancer_rules.MARKING in found.chains
        whole = whole and found.about == fingerprint.digest(policy_routing.about())
        return Held(numbers, found.label if whole else "", found)

    def label(self, table: SandboxTable) -> str:
        """Digest of the virtual addresses, which of them nobody serves, and the returns."""
        vips = sorted((vip, not backends) for vip, backends in backends_of(table).items())
        return fingerprint.digest((vips, table.ingress_address, table.returns, table.ingress_address6))

    def write(self, sandbox: str, table: SandboxTable, numbers: Mapping[str, int], held: Held) -> None:
        """One transaction, sealed."""
        policy_routing.check(table.returns, balancer_rules.MAX_NUMBER)
        label = self.label(table)
        if held.label == label and held.numbers == numbers:
            return
        way = policy_routing.way_of(table)
        policy_routing.set_returns(table, way)
        if held.label and held.seal:
            lines = _change(table, way, held.numbers, numbers)
            libnftables.run(held.seal.lifted(balancer_rules.TABLE) + _text(lines))
        else:
            libnftables.run(_text(_whole(table, way, numbers)))
        if len(self._left) >= _REMEMBERED:
            self._left.clear()
        self._left[sandbox] = fingerprint.write(
            _TABLE, balancer_rules.MAPS, label, fingerprint.digest(policy_routing.about())
        )

    def clear(self, sandbox: str) -> None:
        """Remove rules and routes."""
        self._left.pop(sandbox, None)
        policy_routing.set_returns(SandboxTable(), None)
        if fingerprint.read(_TABLE, balancer_rules.MAPS).chains:
            libnftables.run(f"delete table {balancer_rules.TABLE}\n")


def _whole(table: SandboxTable, way: balancer_rules.Way | None, numbers: Mapping[str, int]) -> list[str]:
    return [
        f"table {balancer_rules.TABLE}",
        f"delete table {balancer_rules.TABLE}",
        f"table {balancer_rules.TABLE} {{",
        " map vip4 { type ipv4_addr : verdict; }",
        " map vip6 { type ipv6_addr : verdict; }",
        f" chain {balancer_rules.MARKING} {{ type route hook output priority -150;"
        # what IPVS sends elsewhere passes here once more, and is routed anew: by its new address alone
        f" meta mark and {MASK:#x} == {MARK:#x} meta mark set 0;"
        " ip daddr vmap @vip4; ip6 daddr vmap @vip6; }",
        f" chain out {{ type nat hook output priority -100; {_ECHO}; }}",
        " chain refuse { type filter hook output priority 0;"
        f" {_EMPTY} meta l4proto tcp reject with tcp reset; {_EMPTY} reject; }}",
        f" chain in {{ type nat hook input priority 100; {balancer_rules.KEEP_TRACKING}; }}",
        "}",
        *(balancer_rules.returns(table, way) if way else ()),
        *_added(_Chain.of(vip, number) for vip, number in numbers.items()),
    ]


def _change(
    table: SandboxTable, way: balancer_rules.Way | None, before: Mapping[str, int], after: Mapping[str, int]
) -> list[str]:
    lines = []
    kept = {vip for vip in after if before.get(vip) == after[vip]}
    for vip in before.keys() - kept:
        chain = _Chain.of(vip, before[vip])
        lines += [f"delete element {balancer_rules.TABLE} {chain.map} {{ {vip} }}",
                  f"flush chain {balancer_rules.TABLE} {chain.name}",
                  f"delete chain {balancer_rules.TABLE} {chain.name}"]  # fmt: skip
    lines += _added(_Chain.of(vip, after[vip]) for vip in after.keys() - kept)
    return lines + (balancer_rules.returns(table, way) if way else balancer_rules.no_returns())


def _added(chains: Iterable[_Chain]) -> list[str]:
    lines = []
    for chain in chains:
        number = int(chain.name.split(".")[1])
        connections, datagrams = marks_of(chain.vip, number & ~EMPTY)
        rules = [f"meta l4proto udp meta mark set {datagrams:#x}",
                 f"meta l4proto != udp meta mark set {connections:#x}"]  # fmt: skip
        if is_empty(number):
            rules.append(f"ct state new meta mark set {connections | EMPTY:#x}")
        lines += [
            f"add chain {balancer_rules.TABLE} {chain.name}",
            *(f"add rule {balancer_rules.TABLE} {chain.name} {rule}" for rule in rules),
            f"add element {balancer_rules.TABLE} {chain.map} {{ {balancer_rules.checked(chain.vip)} : goto {chain.name} }}",
        ]
    return lines


def _text(lines: Iterable[str]) -> str:
    return "\n".join(lines) + "\n"
