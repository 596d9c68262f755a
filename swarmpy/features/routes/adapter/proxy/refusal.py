"""Refusing the proxy's clients with an nftables rule, and resetting those that are connected. Blocking.

A client tries its next address only if the TCP handshake fails, which none of HAProxy's rules can cause. The
refused ports are a lease that the daemon renews. If the daemon dies, the kernel opens them again, so the node
does not stay closed after the partition has ended.
"""

import logging
import time
from math import inf

from swarmpy.adapters.linux import connections
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import libnftables
from swarmpy.ports import NetworkError

logger = logging.getLogger(__name__)

TABLE = "inet swarmpy_routes"
LEASE = 30
"""Seconds for which a refusal lasts. It covers a restart of the daemon."""
RENEW_INTERVAL = 5.0
MIN_RESET_DELAY = 1.0
"""Seconds from the refusal to the reset. Meanwhile the requests that lost tasks had taken get their 502,
because a client would send them again after a reset.
"""
MAX_RESET_DELAY = 10.0
"""The same, while a reachable task that is being stopped still has requests."""


def render(ports: frozenset[int]) -> str:
    """Return the nft commands after which exactly these ports are refused."""
    lines = [f"table {TABLE}", f"delete table {TABLE}"]
    if ports:
        elements = ", ".join(f"{port:d} timeout {LEASE:d}s" for port in sorted(ports))
        lines += [
            f"table {TABLE} {{",
            f" set refused {{ type inet_service; flags timeout; elements = {{ {elements} }}; }}",
            " chain refuse { type filter hook input priority 0;"
            " tcp dport @refused tcp flags syn / syn,ack reject with tcp reset; }",
            "}",
        ]
    return "\n".join([*lines, ""])


class Refusal:
    """The refused ports of one proxy. Failures are only logged, so that they keep no route from serving."""

    def __init__(self) -> None:
        self._namespace = ""
        self._ports: frozenset[int] | None = None
        """None until the first update, since an earlier daemon may have left a lease."""
        self._renew_at = inf
        self._expires_at = -inf
        self._has_clients = False
        """Whether clients from before the refusal may still be connected."""
        self._waiting_since: float | None = None

    def needs_update(self, ports: frozenset[int]) -> bool:
        """Return whether `update` has anything to do. Does not block."""
        return ports != self._ports or time.monotonic() >= self._renew_at

    def update(self, namespace: str, ports: frozenset[int]) -> None:
        """Refuse new connections to these ports for LEASE seconds, and accept them on all others."""
        now = time.monotonic()
        was_refusing = now < self._expires_at
        self._namespace = namespace
        self._ports = ports
        self._renew_at = now + RENEW_INTERVAL if ports else inf
        if not ports:
            self._expires_at = -inf
            self._has_clients = False
        try:
            run_in_netns(namespace, libnftables.run, render(ports))
        except (NetworkError, OSError) as error:
            logger.warning("cannot update the routes' refused ports: error=%s", error)
            return
        if ports:
            self._expires_at = now + LEASE
        if ports and not was_refusing:
            self._has_clients = True
            self._waiting_since = None
            logger.warning("refusing connections, because no route has a reachable task")

    def lift(self) -> None:
        """End a refusal that this object has begun."""
        if self._ports:
            self.update(self._namespace, frozenset())

    def is_reset_due(self, *, has_busy_tasks: bool) -> bool:
        """Return whether it is time for `reset_clients`. Does not block.

        The delay starts at the first call, which must follow the abort of the connections to lost tasks.
        """
        now = time.monotonic()
        if self._waiting_since is None:
            self._waiting_since = now
        delay = MAX_RESET_DELAY if has_busy_tasks else MIN_RESET_DELAY
        return self._has_clients and now >= self._waiting_since + delay

    def reset_clients(self) -> None:
        """Reset the connections to the refused ports, in all workers and whatever their protocol."""
        try:
            run_in_netns(self._namespace, connections.abort_accepted, self._ports or frozenset())
        except (NetworkError, OSError) as error:
            logger.warning("cannot reset the proxy's client connections: error=%s", error)

    def finish_reset(self) -> None:
        """Record that the clients' sessions have ended too. Until then the reset stays due."""
        self._has_clients = False
