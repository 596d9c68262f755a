"""ports.Firewall with nftables: the firewall for the node's VXLAN ports.

The rules are in a separate table, at an early priority. An `accept` elsewhere cannot override a drop here,
and Docker's and the administrator's rules are neither read nor changed. See fingerprint.py for drift
detection.

- `reverse_path`: a packet with a member's source address must arrive on the link that routes back to that
  member, which stops spoofing by containers. Kernels before 5.19 allow this lookup only in prerouting. The
  chain runs after DNAT, so it sees the final port. If a datagram is not reassembled yet, it drops the first
  fragment, which carries the port.
- `arriving`: accepts only members' addresses. It uses the input hook, after reassembly and DNAT.
- `leaving`: drops packets that have a socket owner. Packets from a VXLAN device have none, or one in another
  namespace, which does not match. So no process, even a privileged one, can send VXLAN to members as this
  node.
- `crossing`: filters packets that containers or other hosts send to members through this node, possibly
  masqueraded as it. What a manager relays within the WireGuard tunnel is filtered by its receiver.
- `clamping`: drops nothing. It lowers the TCP MSS of connections through the Engine's bridges to the MTU of
  their route. The bridges have an MTU of 1500 whatever the uplink's, so a container would ask for segments
  that never arrive.

The port for encrypted networks accepts only packets that IPsec decrypted, and sends only packets that it will
encrypt. No cleartext leaves even if the IPsec policies are flushed.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Iterator
from ipaddress import ip_address

from swarmpy.adapters.linux.netns import PROCESS_NETNS, run_in_netns
from swarmpy.adapters.nftables import fingerprint, libnftables, worker_thread
from swarmpy.adapters.nftables.balancer_rules import validated
from swarmpy.adapters.nftables.monitor import ObservationCache
from swarmpy.model.network.tunnels import DEVICE
from swarmpy.ports import FirewallTable, NetworkError

logger = logging.getLogger(__name__)

NAME = "swarmpy_guard"
TABLE = f"inet {NAME}"
SETS = ("peers4", "peers6", "members4", "members6")
_RAW_PRIORITY, _MANGLE_PRIORITY, _AFTER_DNAT_PRIORITY = -300, -150, -90
_CLAMP_MSS = "tcp flags syn / syn,rst tcp option maxseg size set rt mtu"
_DESCRIPTION = "the VXLAN firewall"


class NftFirewall:
    """This node's VXLAN firewall.

    `host` is the path of the underlay network namespace. `run` executes nft commands as one transaction in
    the calling thread's namespace.
    """

    def __init__(self, host: str = PROCESS_NETNS, run: Callable[[str], object] = libnftables.run) -> None:
        self._host = host
        self._run = run
        self._lock = asyncio.Lock()
        self._fingerprint: fingerprint.Fingerprint | None = None
        """Avoids reading an unchanged ruleset; checked against the kernel before use."""
        self._cache = ObservationCache()

    async def observe(self) -> str:
        """Return the digest of the applied rules, or "" if there are none or they have drifted."""
        if cached := self._cache.lookup(self._host):
            return cached
        async with self._lock:
            return await worker_thread.run(_DESCRIPTION, run_in_netns, self._host, self._observe)

    async def apply(self, table: FirewallTable) -> str:
        """Reconcile the firewall with `table` and return the digest of its rules."""
        async with self._lock:
            return await worker_thread.run(_DESCRIPTION, run_in_netns, self._host, self._apply, table)

    async def clear(self) -> None:
        """Remove the firewall's nftables table."""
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
        rules = render_rules(table)
        label = fingerprint.digest(rules)  # so that an upgrade replaces the rules of an unchanged table
        if self._observe() == label:
            return label
        self._run(rules)
        self._fingerprint = fingerprint.write(NAME, SETS, label, "0")
        return label

    def _clear(self) -> None:
        if fingerprint.read(NAME, SETS).chains:
            self._run(f"delete table {TABLE}\n")
        self._fingerprint = None


def render_rules(table: FirewallTable) -> str:
    """Render commands that atomically replace the whole ruleset. Raises NetworkError."""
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
        # In prerouting, the reverse path lookup succeeds for all loopback traffic.
        ' chain peers { iifname "lo" drop; ip saddr @peers4 accept; ip6 saddr @peers6 accept; drop; }',
        f" chain arriving {{ type filter hook input priority {_RAW_PRIORITY};"
        f"{cleartext.format('meta secpath')} {vxlan} goto peers; }}",
        f" chain leaving {{ type filter hook output priority {_RAW_PRIORITY};{cleartext.format('rt ipsec')}"
        f" {vxlan} meta skuid >= 0 ip daddr @members4 drop;"
        f" {vxlan} meta skuid >= 0 ip6 daddr @members6 drop; }}",
        f" chain crossing {{ type filter hook forward priority {_RAW_PRIORITY};"
        f' iifname "{DEVICE}" oifname "{DEVICE}" accept;'
        f" {vxlan} ip daddr @members4 goto peers; {vxlan} ip6 daddr @members6 goto peers; }}",
        f" chain clamping {{ type filter hook forward priority {_MANGLE_PRIORITY};"
        f' meta iifkind "bridge" {_CLAMP_MSS}; meta oifkind "bridge" {_CLAMP_MSS}; }}',
        "}", "",
    ])  # fmt: skip


def _valid_peers(peers: Iterable[str]) -> Iterator[str]:
    """Yield the peers with valid addresses. Invalid ones are skipped, so that they cannot block updates."""
    for peer in peers:
        try:
            ip_address(validated(peer))
        except (NetworkError, ValueError) as error:
            logger.warning(
                "peer with invalid address blocked from all networks: address=%r error=%s", peer, error
            )
        else:
            yield peer


def _elements(addresses: Iterable[str]) -> str:
    found = ", ".join(validated(address) for address in addresses)
    return f"elements = {{ {found} }}" if found else ""


def _validate_port(port: int) -> int:
    if not 0 < port < 1 << 16:
        raise NetworkError(f"invalid port {port}")
    return port
