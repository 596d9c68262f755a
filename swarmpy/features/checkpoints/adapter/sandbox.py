"""Tells whether anything from outside has connected to a container, also after the container has exited.

An open descriptor keeps the network namespace and its counters. The kernel's own counters cover it from its
creation, but include the loopback interface, which readiness probes and health checks use. They therefore
count only until an nftables counter that leaves it out is in place. All methods block.
"""

import os
import re
from contextlib import suppress
from pathlib import Path

from swarmpy.adapters.linux.netns import run_in_netns_fd
from swarmpy.adapters.nftables import libnftables
from swarmpy.ports import NetworkError

TABLE = "inet checkpoint_trial"
_RULES = f"""
table {TABLE} {{
    counter clients {{ }}
    chain accepted {{
        type filter hook output priority -500;
        oifname != "lo" tcp flags & (syn | ack) == syn | ack counter name clients
    }}
    chain unsolicited {{
        type filter hook input priority 0;
        iifname != "lo" meta l4proto {{ udp, sctp }} ct state != established counter name clients
    }}
}}
"""
_COUNTERS = ("TcpPassiveOpens", "UdpInDatagrams", "Udp6InDatagrams", "SctpPassiveEstabs")
_PROC = Path("/proc/thread-self/net")


class Sandbox:
    """One network namespace. The constructor and `was_reached` raise OSError or NetworkError."""

    def __init__(self, path: str) -> None:
        self._descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        self._earlier: int | None = None
        """What the kernel had counted when the nftables counter began, or None if there is none."""

    def add_counter(self) -> None:
        """Stop counting the loopback interface, if the kernel has nftables."""
        with suppress(OSError, NetworkError):
            self._nft(_RULES)
            self._earlier = run_in_netns_fd(self._descriptor, _kernel_count)

    def was_reached(self) -> bool:
        """Return whether it has accepted a connection, or got a datagram that it did not ask for."""
        if self._earlier is None:
            return run_in_netns_fd(self._descriptor, _kernel_count) > 0
        listing = self._nft(f"list counter {TABLE} clients")
        return self._earlier > 0 or not re.search(r"\bpackets 0\b", listing)

    def close(self) -> None:
        """Let go of the namespace. The counter stays: the load balancer would take a change for drift."""
        os.close(self._descriptor)

    def _nft(self, commands: str) -> str:
        return run_in_netns_fd(self._descriptor, lambda: libnftables.run(commands))


def _kernel_count() -> int:
    """Return the connections and datagrams that the calling thread's namespace has ever taken."""
    values: dict[str, str] = {}
    rows = [line.split() for line in (_PROC / "snmp").read_text().splitlines()]
    for names, numbers in zip(rows[::2], rows[1::2], strict=True):
        protocol = names[0].removesuffix(":")
        values.update(zip((protocol + name for name in names), numbers, strict=True))
    for optional in ("snmp6", "sctp/snmp"):
        with suppress(FileNotFoundError):
            words = (_PROC / optional).read_text().split()
            values.update(zip(words[::2], words[1::2], strict=True))
    return sum(int(values.get(name, 0)) for name in _COUNTERS)
