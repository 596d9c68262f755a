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

from swarmpy.adapters.linux.netns import OWN, inside
from swarmpy.adapters.nftables import balancer_rules, fingerprint, libnftables, worker_thread
from swarmpy.adapters.nftables.balancer_rules import checked
from swarmpy.adapters.nftables.monitor import Kept
from swarmpy.ports import FabricError, GuardTable

logger = logging.getLogger(__name__)

NAME = "swarmpy_guard"
TABLE = f"inet {NAME}"
SETS = ("peers4", "peers6", "members4", "members6")
_RAW, _AFTER_DNAT = -300, -90
_WHAT = "the firewall of the VXLAN ports"


class NftGuard:
    """The firewall of this node's VXLAN ports. `host` is the path of the namespace of the node's underlay,
    `run` carries out a transaction of nft commands in the thread's namespace."""

    def __init__(self, host: str = OWN, run: Callable[[str], object] = libnftables.run) -> None:
        self._host = host
        self._run = run
        self._turn = asyncio.Lock()
        self._left: fingerprint.Seal | None = None
        """Saves reading what nobody changed; the kernel is asked whether it still holds."""
        self._kept = Kept()

    async def observe(self) -> str:
        """Fingerprint of what the kernel has."""
        if found := self._kept.recall(self._host):
            return found
        async with self._turn:
            return await worker_thread.run(_WHAT, inside, self._host, self._observe)

    async def apply(self, table: GuardTable) -> str:
        """Make the firewall as the table says."""
        async with self._turn:
            return await worker_thread.run(_WHAT, inside, self._host, self._apply, table)

    async def clear(self) -> None:
        """Remove everything of ours."""
        async with self._turn:
            await worker_thread.run(_WHAT, inside, self._host, self._clear)

    def _observe(self) -> str:
        now, found = self._kept.now(self._host), fingerprint.read(NAME, SETS, self._left).label
        self._kept.keep(self._host, now, found)
        return found

    def _apply(self, table: GuardTable) -> str:
        label = balancer_rules.digest(table)
        if self._observe() == label:
            return label
        self._run(rules(table))
        self._left = fingerprint.write(NAME, SETS, label, "0")
        return label

    def _clear(self) -> None:
        if fingerprint.read(NAME, SETS).chains:
            self._run(f"delete table {TABLE}\n")
        self._left = None


def rules(table: GuardTable) -> str:
    """All rules, instead of what is there; packets meet the old ones or the new. Raises FabricError."""
    ports = sorted({_port(one) for one in (table.port, table.sealed) if one})
    ours = f"udp dport {{ {', '.join(map(str, ports))} }}"
    forged = "fib saddr . iif oif missing drop"
    clear = f" udp dport {table.sealed} {{}} missing drop;" if table.sealed else ""
    peers = list(_sound(table.peers))
    members = sorted({*peers, table.local} - {""})
    return "\n".join([
        f"table {TABLE}", f"delete table {TABLE}", f"table {TABLE} {{",
        *(f" set {name} {{ type {kind}; {_elements(addresses)} }}" for name, kind, addresses in (
            ("peers4", "ipv4_addr", [one for one in peers if ":" not in one]),
            ("peers6", "ipv6_addr", [one for one in peers if ":" in one]),
            ("members4", "ipv4_addr", [one for one in members if ":" not in one]),
            ("members6", "ipv6_addr", [one for one in members if ":" in one]))),
        f" chain reverse_path {{ type filter hook prerouting priority {_AFTER_DNAT};"
        f" {ours} ip saddr @peers4 {forged}; {ours} ip6 saddr @peers6 {forged}; }}",
        # In prerouting, the lookup succeeds for everything that comes by the loopback.
        ' chain peers { iifname "lo" drop; ip saddr @peers4 accept; ip6 saddr @peers6 accept; drop; }',
        f" chain arriving {{ type filter hook input priority {_RAW};{clear.format('meta secpath')}"
        f" {ours} goto peers; }}",
        f" chain leaving {{ type filter hook output priority {_RAW};{clear.format('rt ipsec')}"
        f" {ours} meta skuid >= 0 ip daddr @members4 drop;"
        f" {ours} meta skuid >= 0 ip6 daddr @members6 drop; }}",
        f" chain crossing {{ type filter hook forward priority {_RAW};"
        f" {ours} ip daddr @members4 goto peers; {ours} ip6 daddr @members6 goto peers; }}",
        "}", "",
    ])  # fmt: skip


def _sound(peers: Iterable[str]) -> Iterator[str]:
    """Those that can stand in a rule set. One that cannot is shut out alone: else no node could let in a new
    one any more."""
    for one in peers:
        try:
            ip_address(checked(one))
        except (FabricError, ValueError) as error:
            logger.warning("a node with the address %r is shut out of all networks: %s", one, error)
        else:
            yield one


def _elements(addresses: Iterable[str]) -> str:
    found = ", ".join(checked(one) for one in addresses)
    return f"elements = {{ {found} }}" if found else ""


def _port(port: int) -> int:
    if not 0 < port < 1 << 16:
        raise FabricError(f"{port} is not a port")
    return port
