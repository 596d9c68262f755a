"""Rules that take a container's DNS queries past the Engine's resolver if that is gone, hangs or refuses.

The resolver is part of dockerd. It listens on random ports of 127.0.0.11 in each container, to which the
Engine translates port 53. The kernel checks each query on arrival, so the switch in either direction needs no
process. By then it is too late for NAT: a copy of the packet is sent to our server, and the addresses are
rewritten without conntrack. That also avoids `route_localnet`, which would expose the container's loopback.
"""

import logging
import os
import threading
from dataclasses import replace
from functools import cache

from swarmpy.adapters.linux.netns import run_in_netns, run_in_new_netns
from swarmpy.adapters.nftables import fingerprint, libnftables, worker_thread
from swarmpy.adapters.nftables.balancer_rules import validated
from swarmpy.model.network.dataplane import DnsPath
from swarmpy.ports import Balancer, NetworkError, SandboxTable

logger = logging.getLogger(__name__)

TABLE = "ip swarmpy_dns"
_REMOVE = f"table {TABLE}\ndelete table {TABLE}\n"
_RESOLVER, _LOOPBACK = "127.0.0.11", "127.0.0.1"
_RETRY_REFUSED = f"""table {TABLE} {{
 set refusing {{ type ipv4_addr; flags dynamic, timeout; gc-interval 1m; timeout 30s; }}
 chain retry {{
  update @refusing {{ ip saddr }}
  ip saddr set {_LOOPBACK} ip daddr set {_RESOLVER} udp sport set udp dport @th,80,16 set 0x0100 goto bypass
 }}
 chain in {{
  ip saddr {_RESOLVER} udp sport 53 @th,88,8 & 0x0f == 2 goto retry
 }}
}}
insert rule {TABLE} listening ip daddr @refusing tcp flags syn goto bypass
add rule {TABLE} direct delete @refusing {{ {_RESOLVER} }}
"""  # noqa: S608 - nftables, not SQL
"""More rules for a container on internal networks, for which some Engines forward nothing (moby#47822).

Their resolver answers SERVFAIL (2, in the last four bits of the DNS flags) to what it does not know itself.
That reply repeats the question, so with new flags (recursion desired) it is a query for our server. TCP
follows a truncated answer, and goes there directly until the resolver is seen to forward.
"""
_install_lock = threading.Lock()
"""A container on several networks is programmed for each of them, concurrently."""


def render(path: DnsPath) -> str:
    """Render the table. Its sets are filled by the rules themselves:

    - `bypassed` has the client ports whose replies must appear to come from the resolver. A port leaves it
      when a socket sends from it to the server directly, as the resolver does.
    - `unanswered` and `grace` get an element with a query, at most once a second. A reply or forwarded query
      empties the first. If it outlasts the second, the resolver hangs. It then still gets each UDP query, so
      that its first reply ends the bypass.

    Conntrack sees no reply to a bypassed TCP connection, so it calls the client's later packets invalid.
    """
    client, server = validated(path.client), validated(path.server)
    port = "meta l4proto . th sport"
    expiring = "flags dynamic, timeout; gc-interval 1m; timeout"
    rules = f"""table {TABLE} {{
 set bypassed {{ type inet_proto . inet_service; {expiring} 30s; }}
 set unanswered {{ type ipv4_addr; {expiring} 1h; }}
 set grace {{ type ipv4_addr; {expiring} 1s; }}
 chain bypass {{
  dup to {server} drop
 }}
 chain listening {{
  ip daddr @grace accept
  ip daddr @unanswered tcp flags syn goto bypass
  ip daddr @unanswered meta l4proto udp dup to {server} accept
  meta l4proto udp add @grace {{ ip daddr }} add @unanswered {{ ip daddr }}
 }}
 chain query {{
  ct state invalid tcp dport 53 {port} @bypassed goto bypass
  meta l4proto {{ tcp, udp }} ct original proto-dst 53 socket transparent 0 goto listening
  meta l4proto {{ tcp, udp }} ct original proto-dst 53 goto bypass
 }}
 chain reply {{
  meta l4proto . th dport @bypassed ip saddr set {_RESOLVER} ip daddr set {_LOOPBACK}
 }}
 chain copy {{
  update @bypassed {{ {port} }} ip saddr set {client} ip daddr set {server}
  udp dport set 53
  tcp dport set 53
 }}
 chain direct {{
  delete @bypassed {{ {port} }}
  delete @unanswered {{ {_RESOLVER} }}
 }}
 chain in {{
  type filter hook input priority 200;
  ip daddr {_RESOLVER} ip saddr {_LOOPBACK} goto query
  ip saddr {_RESOLVER} meta l4proto udp delete @unanswered {{ ip saddr }}
  ip saddr {server} th sport 53 goto reply
 }}
 chain out {{
  type filter hook postrouting priority 200;
  ip daddr {_RESOLVER} oifname != "lo" goto copy
  ip daddr {server} th dport 53 goto direct
 }}
}}
"""  # noqa: S608 - nftables, not SQL
    return rules + _RETRY_REFUSED if path.internal else rules


class DnsBypassBalancer:
    """A ports.Balancer that programs a table's `dns`, and leaves the rest to `inner`."""

    def __init__(self, inner: Balancer) -> None:
        self._inner = inner
        self.name = inner.name

    async def probe(self) -> bool:
        """See ports.Balancer. A kernel that lacks the bypass can still balance."""
        return await self._inner.probe()

    async def observe(self, sandbox: str) -> str:
        """See ports.Balancer."""
        return await self._inner.observe(sandbox)

    async def apply(self, sandbox: str, table: SandboxTable, before: SandboxTable | None) -> str:
        """See ports.Balancer. The VIPs come first, because the container's process may be about to start."""
        digest = await self._inner.apply(
            sandbox, replace(table, dns=None), before and replace(before, dns=None)
        )
        known = before.dns if before else None
        if table.dns != known:
            # This finalizes the balancer's fingerprint, to which our change would otherwise look like drift.
            await self._inner.observe(sandbox)
            await worker_thread.run(f"the DNS rules in {sandbox}", _program, sandbox, table.dns)
        return digest

    async def clear(self, sandbox: str) -> None:
        """See ports.Balancer."""
        await self._inner.clear(sandbox)
        await worker_thread.run(f"the DNS rules in {sandbox}", _program, sandbox, None)


def _program(sandbox: str, path: DnsPath | None) -> None:
    if not _is_supported() or not os.path.exists(sandbox):
        return
    if path is None:
        run_in_netns(sandbox, libnftables.run, _REMOVE)
    else:
        run_in_netns(sandbox, _install, render(path))


def _install(rules: str) -> None:
    """Load the rules unless they are there already. Replacing them would lose the replies in flight."""
    marker = f"rules_{fingerprint.digest(rules)}"
    marked = f"{rules}add chain {TABLE} {marker}\n"
    with _install_lock:
        chains = libnftables.run("list chains ip\n")
        if TABLE not in chains:
            libnftables.run(marked)  # a removal would wait for the kernel
        elif marker not in chains:
            libnftables.run(_REMOVE + marked)


@cache
def _is_supported() -> bool:
    return run_in_new_netns(_load_sample)


def _load_sample() -> bool:
    try:
        libnftables.run(render(DnsPath("192.0.2.2", "192.0.2.1", internal=True)))
    except NetworkError as error:
        logger.warning("nft_socket or nft_dup_ipv4 unavailable, so DNS needs the Engine: error=%s", error)
        return False
    return True
