"""What guards a node's VXLAN ports, and when: tables + what is programmed -> actions.

What belongs here: who may speak to the node, what is encrypted, and the order: who comes is let in, and
encrypted, before anything is sent to him; who goes is shut out after. What does not: links and all that lies
on them (reconcile.py), rules (adapters).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from swarmpy.model.dataplane import FirewallTable, IpsecKey, IpsecTable
from swarmpy.model.network_tables import NetworkTable, encrypted_port


@dataclass(frozen=True, slots=True)
class SecurityState:
    """What surely is in the kernel. `guard_left`, `cipher_left`: what an earlier run left may be there."""

    firewall: FirewallTable | None = None
    ipsec: IpsecTable | None = None
    firewall_leftover: bool = False
    ipsec_leftover: bool = False


@dataclass(frozen=True, slots=True)
class SetFirewall:
    """Make the firewall of the VXLAN ports as the table says; None: take it away."""

    table: FirewallTable | None


@dataclass(frozen=True, slots=True)
class SetIpsec:
    """Encrypt as the table says; None: no more."""

    table: IpsecTable | None


Action = SetFirewall | SetIpsec


def desired_firewall(tables: Mapping[str, NetworkTable], local: str) -> FirewallTable | None:
    """The firewall that the tables ask for; None without networks."""
    if not tables:
        return None
    port = max(table.port for table in tables.values())
    any_encrypted = any(table.encrypted for table in tables.values())
    peers = {peer for table in tables.values() for peer in table.peers}
    return FirewallTable(
        local, port, encrypted_port(port) if any_encrypted else 0, tuple(sorted(peers - {local}))
    )


def desired_ipsec(tables: Mapping[str, NetworkTable], local: str) -> IpsecTable | None:
    """The encryption that the tables ask for; None without encrypted networks."""
    encrypted = [table for table in tables.values() if table.encrypted]
    if not encrypted:
        return None
    newest = max(encrypted, key=lambda table: table.sending)
    return IpsecTable(
        local, encrypted_port(newest.port),
        peers=tuple(sorted({peer for table in encrypted for peer in table.peers} - {local})),
        sending=newest.sending,
        secrets=tuple(IpsecKey(key.number, bytes.fromhex(key.secret)) for key in newest.keys),
    )  # fmt: skip


def setup_actions(tables: Mapping[str, NetworkTable], local: str, current: SecurityState) -> Iterable[Action]:
    """What has to be done before anything new is sent or awaited."""
    firewall, ipsec = desired_firewall(tables, local), desired_ipsec(tables, local)
    if firewall is not None and not _covers(current.firewall, firewall):
        yield SetFirewall(_merge(current.firewall, firewall))
    if ipsec is not None and ipsec != current.ipsec:
        yield SetIpsec(ipsec)


def teardown_actions(
    tables: Mapping[str, NetworkTable], local: str, current: SecurityState, *, complete: bool
) -> Iterable[Action]:
    """What may be done only when nothing is sent any more."""
    firewall, ipsec = desired_firewall(tables, local), desired_ipsec(tables, local)
    if firewall is None:
        if complete and (current.firewall is not None or current.firewall_leftover):
            yield SetFirewall(None)
    elif firewall != current.firewall and _covers(current.firewall, firewall):
        yield SetFirewall(firewall)
    if ipsec is None and complete and (current.ipsec is not None or current.ipsec_leftover):
        yield SetIpsec(None)


def _covers(current: FirewallTable | None, desired: FirewallTable) -> bool:
    """Whether the firewall lets in everybody who is wanted, and guards all that is wanted."""
    return (
        current is not None
        and (current.local, current.port) == (desired.local, desired.port)
        and (not desired.sealed or current.sealed == desired.sealed)
        and set(desired.peers) <= set(current.peers)
    )


def _merge(current: FirewallTable | None, desired: FirewallTable) -> FirewallTable:
    if current is None or (current.local, current.port) != (desired.local, desired.port):
        return desired
    peers = tuple(sorted({*current.peers, *desired.peers}))
    return replace(desired, peers=peers, sealed=desired.sealed or current.sealed)
