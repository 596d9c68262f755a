"""ports.Guard with nftables: the firewall of the node's VXLAN ports.

What belongs here: the rules, and how they get into the kernel. What does not: who the members are (plan).

The table is our own, and its chains come before everyone else's: an `accept` elsewhere cannot let pass what
is dropped here, and nothing of Docker's or the administrator's is read or written. See fingerprint.py for how
changes by others are noticed.

- *Reverse path*: a packet with a member's source address must come by the link that leads back to that
  member; a container that forges the address does not. Kernels before 5.19 allow this lookup in prerouting
  only. The chain runs after DNAT, so it sees the port that the packet is going to reach. Of a datagram that
  is not reassembled yet it drops the first fragment, which has the port.
- *Arriving*: only members' addresses. Looked at where packets reach the machine itself, so that fragments
  are whole again and destinations are what other rules made of them.
- *Leaving*: what a process sends has an owner; what a VXLAN device sends has none, or one of another
  namespace, which does not count. So a process, privileged or not, cannot speak VXLAN to members in this
  node's name.
- *Crossing*: what comes from containers or other machines and would be sent on to members, masqueraded as
  this node perhaps.
- *Sealed*: to the port of encrypted networks comes only what IPsec decrypted, and goes only what it will
  encrypt: should anybody flush IPsec's policies, nothing leaves in the clear.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Iterator
from ipaddress import ip_address

from swarmpy.adapters.linux.netns import PROCESS_NETNS, run_in_netns
from swarmpy.adapters.nftables import balancer_rules, fingerprint, libnftables, worker_thread
from swarmpy.adapters.nftables.balancer_rules import validated
from swarmpy.adapters.nftables.monitor import ObservationCache
from swarmpy.ports import FirewallTable, NetworkError

logger = logging.getLogger(__name__)

NAME = "swarmpy_guard"
TABLE = f"inet {NAME}"
SETS = ("peers4", "peers6", "members4", "members6")
_RAW_PRIORITY, _AFTER_DNAT_PRIORITY = -300, -90
_DESCRIPTION = "the firewall of the VXLAN ports"


class NftFirewall:
    """The firewall of this node's VXLAN ports. `host` is the path of the namespace of the node's underlay,
    `run` carries out a transaction of nft commands in the thread's namespace."""

    def __init__(self, host: str = PROCESS_NETNS, run: Callable[[str], object] = libnftables.run) -> None:
        self._host = host
        self._run = run
        self._lock = asyncio.Lock()
        self._fingerprint: fingerprint.Fingerprint | None = None
        """Saves reading what nobody changed; the kernel is asked whether it still holds."""
        self._cache = ObservationCache()

    async def observe(self) -> str:
        """Fingerprint of what the kernel has."""
        if cached := self._cache.lookup(self._host):
            return cached
        async with self._lock:
            return await worker_thread.run(_DESCRIPTION, run_in_netns, self._host, self._observe)

    async def apply(self, table: FirewallTable) -> str:
        """Make the firewall as the table says."""
        async with self._lock:
            return await worker_thread.run(_DESCRIPTION, run_in_netns, self._host, self._apply, table)

    async def clear(self) -> None:
        """Remove everything of ours."""
        async with self._lock:
            await worker_thread.run(_DESCRIPTION, run_in_netns, self._host, self._clear)

    def _observe(self) -> str:
        checkpoints, label = (
            self._cache.checkpoints(self._host),
            fingerprint.read(NAME, SETS, self._fingerprint).label,
        )
        self._cache.store(self._host, checkpoints, label)
        return label

    def _apply(self, table: FirewallTable) -> str:
        label = balancer_rules.digest(table)
        if self._observe() == label:
            return label
        self._run(render_rules(table))
        self._fingerprint = fingerprint.write(NAME, SETS, label, "0")
        return label

    def _clear(self) -> None:
        if fingerprint.read(NAME, SETS).chains:
            self._run(f"delete table {TABLE}\n")
        self._fingerprint = None


def render_rules(table: FirewallTable) -> str:
    """All rules, instead of what is there; packets meet the old ones or the new. Raises FabricError."""
    ports = sorted({_validate_port(item) for item in (table.port, table.sealed) if item})
    vxlan = f"udp dport {{ {', '.join(map(str, ports))} }}"
    drop_spoofed = "fib saddr . iif oif missing drop"
    cleartext = f" udp dport {table.sealed} {{}} missing drop;" if table.sealed else ""
    peers = list(_valid_peers(table.peers))
    members = sorted({*peers, table.local} - {""})
    return "\n".join([
        f"table {TABLE}", f"delete table {TABLE}", f"table {TABLE} {{",
        *(f" set {name} {{ type {kind}; {_elements(addresses)} }}" for name, kind, addresses in (
            ("peers4", "ipv4_addr", [peer for peer in peers if ":" not in peer]),
            ("peers6", "ipv6_addr", [peer for peer in peers if ":" in peer]),
            ("members4", "ipv4_addr", [member for member in members if ":" not in member]),
            ("members6", "ipv6_addr", [member for member in members if ":" in member]))),
        f" chain reverse_path {{ type filter hook prerouting priority {_AFTER_DNAT_PRIORITY};"
        f" {vxlan} ip saddr @peers4 {drop_spoofed}; {vxlan} ip6 saddr @peers6 {drop_spoofed}; }}",
        # In prerouting, the lookup succeeds for everything that comes by the loopback.
        ' chain peers { iifname "lo" drop; ip saddr @peers4 accept; ip6 saddr @peers6 accept; drop; }',
        f" chain arriving {{ type filter hook input priority {_RAW_PRIORITY};{cleartext.format('meta secpath')}"
        f" {vxlan} goto peers; }}",
        f" chain leaving {{ type filter hook output priority {_RAW_PRIORITY};{cleartext.format('rt ipsec')}"
        f" {vxlan} meta skuid >= 0 ip daddr @members4 drop;"
        f" {vxlan} meta skuid >= 0 ip6 daddr @members6 drop; }}",
        f" chain crossing {{ type filter hook forward priority {_RAW_PRIORITY};"
        f" {vxlan} ip daddr @members4 goto peers; {vxlan} ip6 daddr @members6 goto peers; }}",
        "}", "",
    ])  # fmt: skip


def _valid_peers(peers: Iterable[str]) -> Iterator[str]:
    """Those that can stand in a rule set. One that cannot is shut out alone: else no node could let in a new
    one any more."""
    for peer in peers:
        try:
            ip_address(validated(peer))
        except (NetworkError, ValueError) as error:
            logger.warning("a node with the address %r is shut out of all networks: %s", peer, error)
        else:
            yield peer


def _elements(addresses: Iterable[str]) -> str:
    found = ", ".join(validated(address) for address in addresses)
    return f"elements = {{ {found} }}" if found else ""


def _validate_port(port: int) -> int:
    if not 0 < port < 1 << 16:
        raise NetworkError(f"{port} is not a port")
    return port
