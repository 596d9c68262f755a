"""Packet marking with iptables, for kernels that have IPVS but not nftables.

The routing mesh and its return path require nftables, so a container on the ingress network gets an error.
"""

import os
import re
import shutil
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from swarmpy.adapters.ipvs.diff import (
    MARK,
    MASK,
    NO_BACKENDS,
    backends_of,
    flagged_number_of,
    has_no_backends,
    marks_of,
    normalize_address,
)
from swarmpy.adapters.ipvs.fwmark import MarkState
from swarmpy.adapters.nftables.fingerprint import digest
from swarmpy.ports import NetworkError, SandboxTable

_CHAIN = "SWARMPY"
_JUMP = f"-A OUTPUT -j {_CHAIN}"
_RULE_RE = re.compile(
    rf"-A {_CHAIN} -d (\S+?)/(?:32|128) (?:! -p udp|-m conntrack --ctstate NEW) "
    r"-j MARK --set-xmark 0x([0-9a-f]+)/0xffffffff"
)
_PATH = os.defpath + ":/usr/sbin:/sbin"
_FAMILIES = {
    "4": ("iptables", "icmp", "icmp-port-unreachable"),
    "6": ("ip6tables", "ipv6-icmp", "icmp6-port-unreachable"),
}
_TABLE_NAME_FILES = {
    "4": Path("/proc/thread-self/net/ip_tables_names"),
    "6": Path("/proc/thread-self/net/ip6_tables_names"),
}
_TABLES = ("mangle", "nat", "filter")


class IptablesMarker:
    """Marks packets with iptables. An IP version without VIPs gets no rules."""

    def probe(self) -> None:
        """Load every kind of rule to check kernel support."""
        for family, vip in (("4", "192.0.2.1"), ("6", "2001:db8::1")):
            _write(family, {vip: 1 | NO_BACKENDS}, [])

    def read(self, sandbox: str, *, vips_only: bool = False) -> MarkState:
        """Return the marking state for IPv4 and IPv6."""
        numbers: dict[str, int] = {}
        intact = True
        saved = {family: _read_rules(family) for family in _FAMILIES}
        for family, lines in saved.items():
            found = _parse_numbers(lines)
            numbers |= found
            intact = intact and lines == _expected_lines(family, found)
        empty = {vip: has_no_backends(one) for vip, one in numbers.items()}
        return MarkState(numbers, _label(empty) if intact else "", saved_rules=saved)

    def label(self, table: SandboxTable) -> str:
        """Return a digest of the VIPs and whether each has backends."""
        return _label({vip: not backends for vip, backends in backends_of(table).items()})

    def write(
        self, sandbox: str, table: SandboxTable, numbers: Mapping[str, int], current: MarkState
    ) -> None:
        """Update the rules, in one transaction per address family and table."""
        if current.label != self.label(table) or current.numbers != numbers:
            for family in _FAMILIES:
                family_numbers = {vip: one for vip, one in numbers.items() if (":" in vip) == (family == "6")}
                _write(family, family_numbers, current.saved_rules.get(family, ()))
        if table.returns:
            raise NetworkError(
                "containers on the ingress network require nftables, but this kernel has only IPVS: "
                "use a kernel with nf_tables, or keep services with published ports off this node"
            )

    def clear(self, sandbox: str) -> None:
        """Remove the marking rules."""
        for family in _FAMILIES:
            _write(family, {}, _read_rules(family))


def _parse_numbers(saved: Iterable[str]) -> dict[str, int]:
    numbers: dict[str, int] = {}
    for vip, mark in _RULE_RE.findall("\n".join(saved)):
        numbers[normalize_address(vip)] = flagged_number_of(int(mark, 16)) | numbers.get(
            normalize_address(vip), 0
        )
    return numbers


def _write(family: str, numbers: Mapping[str, int], saved: Sequence[str]) -> None:
    """Update one address family's rules, given their current state in `saved`."""
    if list(saved) == _expected_lines(family, numbers):
        return
    lines = []
    for table, rules in _rules_by_table(family, numbers):
        current = _table_lines(saved, table)
        jumps = [line for line in current if line.startswith("-A OUTPUT ")]
        lines += [f"*{table}", f":{_CHAIN} - [0:0]"]
        if numbers:
            lines += [*rules, *(() if jumps == [_JUMP] else [f"-D {line[3:]}" for line in jumps])]
            if jumps != [_JUMP]:
                lines.append(f"-I {_JUMP[3:]}")
        else:
            lines += [*(f"-D {line[3:]}" for line in jumps), f"-X {_CHAIN}"]
        lines.append("COMMIT")
    _run_iptables(family, "restore", ["--noflush", "-w", "5"], "\n".join(lines) + "\n")


def _table_lines(saved: Sequence[str], table: str) -> Sequence[str]:
    if f"*{table}" not in saved:
        return ()
    start = saved.index(f"*{table}") + 1
    rest = saved[start:]
    return rest[: next((index for index, line in enumerate(rest) if line.startswith("*")), len(rest))]


def _expected_lines(family: str, numbers: Mapping[str, int]) -> list[str]:
    """Return our rules as iptables-save prints them."""
    if not numbers:
        return []
    lines = []
    for table, rules in sorted(_rules_by_table(family, numbers)):
        lines += [f"*{table}", f":{_CHAIN} - [0:0]", _JUMP, *rules]
    return lines


def _rules_by_table(family: str, numbers: Mapping[str, int]) -> list[tuple[str, list[str]]]:
    marked, empty = (
        f"-m mark --mark {MARK:#x}/{MASK:#x}",
        f"-m mark --mark {MARK | NO_BACKENDS:#x}/{MASK | NO_BACKENDS:#x}",
    )
    # Packets translated by IPVS pass here again. Clear the mark to reroute them by address only.
    marking = [f"-A {_CHAIN} {marked} -j MARK --set-xmark 0x0/0xffffffff"]
    for vip, one in sorted(numbers.items(), key=lambda item: item[1] & ~NO_BACKENDS):
        connections, datagrams = marks_of(vip, one & ~NO_BACKENDS)
        prefix = f"-A {_CHAIN} -d {vip}/{128 if ':' in vip else 32}"
        marking += [
            f"{prefix} -p udp -j MARK --set-xmark {datagrams:#x}/0xffffffff",
            f"{prefix} ! -p udp -j MARK --set-xmark {connections:#x}/0xffffffff",
        ]
        if has_no_backends(one):
            new = "-m conntrack --ctstate NEW"
            marking.append(f"{prefix} {new} -j MARK --set-xmark {connections | NO_BACKENDS:#x}/0xffffffff")
    echo, unreachable = _FAMILIES[family][1:]
    rejects = [
        f"-A {_CHAIN} -p tcp {empty} -j REJECT --reject-with tcp-reset",
        f"-A {_CHAIN} {empty} -j REJECT --reject-with {unreachable}",
    ]
    redirects = [f"-A {_CHAIN} -p {echo} {marked} -j REDIRECT"]
    return [("mangle", marking), ("nat", redirects), ("filter", rejects)]


def _label(empty: Mapping[str, bool]) -> str:
    return digest(sorted(empty.items()))


def _read_rules(family: str) -> list[str]:
    """Return our lines of iptables-save, by table, with zeroed counters. Raises NetworkError."""
    saved: dict[str, list[str]] = {}
    table = ""
    if _TABLE_NAME_FILES[family].exists() and not set(_TABLE_NAME_FILES[family].read_text().split()) & set(
        _TABLES
    ):
        return []  # the tables were never used here, so skip iptables-save
    for line in _run_iptables(family, "save", []).splitlines():
        if line.startswith("*"):
            table = line
        elif table[1:] in _TABLES and _CHAIN in line:
            saved.setdefault(table, [table]).append(re.sub(r"\[\d+:\d+\]", "[0:0]", line))
    return [line for _, lines in sorted(saved.items()) for line in lines]


def _run_iptables(family: str, action: str, options: list[str], text: str = "") -> str:
    base = _FAMILIES[family][0]
    names = (f"{base}-legacy-{action}", f"{base}-{action}")
    program = next((found for name in names if (found := shutil.which(name, path=_PATH))), None)
    if program is None:
        raise NetworkError(f"{names[0]} not found; install iptables: apt-get install iptables")
    result = subprocess.run([program, *options], input=text, capture_output=True, text=True, check=False)
    if result.returncode:
        raise NetworkError(f"{base} failed: {result.stderr.strip()[:300]}")
    return result.stdout
