"""Planning of the VXLAN firewall and IPsec.

A new peer is allowed and gets its IPsec state before any traffic is sent to it. A departing peer is blocked
only after traffic to it has stopped.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from swarmpy.model.network.dataplane import FirewallTable, IpsecKey, IpsecTable
from swarmpy.model.network.tables import NetworkTable, encrypted_port


@dataclass(frozen=True, slots=True)
class SecurityState:
    """The tables known to be in the kernel. The `*_leftover` flags mean that a previous run's may be
    there.
    """

    firewall: FirewallTable | None = None
    ipsec: IpsecTable | None = None
    firewall_leftover: bool = False
    ipsec_leftover: bool = False


@dataclass(frozen=True, slots=True)
class SetFirewall:
    """Program the VXLAN firewall, or remove it if `table` is None."""

    table: FirewallTable | None


@dataclass(frozen=True, slots=True)
class SetIpsec:
    """Program IPsec, or remove it if `table` is None."""

    table: IpsecTable | None


Action = SetFirewall | SetIpsec


def desired_firewall(tables: Mapping[str, NetworkTable], local: str) -> FirewallTable | None:
    """Return the firewall for `tables`, or None if there are no networks."""
    if not tables:
        return None
    port = max(table.port for table in tables.values())
    any_encrypted = any(table.encrypted for table in tables.values())
    peers = {peer for table in tables.values() for peer in table.peers}
    return FirewallTable(
        local, port, encrypted_port(port) if any_encrypted else 0, tuple(sorted(peers - {local}))
    )


def desired_ipsec(tables: Mapping[str, NetworkTable], local: str) -> IpsecTable | None:
    """Return the IPsec configuration for `tables`, or None if no network is encrypted."""
    encrypted = [table for table in tables.values() if table.encrypted]
    if not encrypted:
        return None
    newest = max(encrypted, key=lambda table: table.sending)
    return IpsecTable(
        local,
        encrypted_port(newest.port),
        peers=tuple(sorted({peer for table in encrypted for peer in table.peers} - {local})),
        sending=newest.sending,
        secrets=tuple(IpsecKey(key.number, bytes.fromhex(key.secret)) for key in newest.keys),
    )


def setup_actions(tables: Mapping[str, NetworkTable], local: str, current: SecurityState) -> Iterable[Action]:
    """Yield the actions that must precede any new overlay traffic."""
    firewall = desired_firewall(tables, local)
    ipsec = desired_ipsec(tables, local)
    if firewall is not None and not _covers(current.firewall, firewall):
        yield SetFirewall(_merge(current.firewall, firewall))
    if ipsec is not None and ipsec != current.ipsec:
        yield SetIpsec(ipsec)


def teardown_actions(
    tables: Mapping[str, NetworkTable], local: str, current: SecurityState, *, complete: bool
) -> Iterable[Action]:
    """Yield the actions that must wait until the old traffic has stopped."""
    firewall = desired_firewall(tables, local)
    ipsec = desired_ipsec(tables, local)
    if firewall is None:
        if complete and (current.firewall is not None or current.firewall_leftover):
            yield SetFirewall(None)
    elif firewall != current.firewall and _covers(current.firewall, firewall):
        yield SetFirewall(firewall)
    if ipsec is None and complete and (current.ipsec is not None or current.ipsec_leftover):
        yield SetIpsec(None)


def _covers(current: FirewallTable | None, desired: FirewallTable) -> bool:
    """Return whether `current` allows every peer and protects every port in `desired`."""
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
