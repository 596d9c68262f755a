"""Keeps `max-requests` through a reload, after which the old worker and the new one would each count alone.

The current worker is told which slots the old ones still use, and requests.lua leaves those free. Each entry
of LENT_FILE expires, so a route does not depend on the daemon.
"""

import re
from collections import Counter
from collections.abc import Sequence

from swarmpy.features.routes.adapter.proxy import backends, versions
from swarmpy.features.routes.adapter.proxy.syntax import word
from swarmpy.model.routes import ProxyConfig

MIN_INTERVAL, MAX_INTERVAL = 0.05, 5.0
BACKOFF = 0.05
"""The pause between readings, as a part of the time since the reload. Streams may stay for hours."""
LEASE = 20
"""Seconds for which a count holds, and for which a new worker waits for its first one."""
COMMANDS = ("show info", "show sess", "show info")
"""What an old worker is asked; see `is_complete`."""
_NO_SERVER = "<none>"
_SESSION = re.compile(r"0x[0-9a-f]+: .* be=(\S+:\S+) srv=(\S+) .* scb=\[(\d+),", re.ASCII)
_QUEUED = "2"
"""SC_ST_QUE."""


def unknown(config: ProxyConfig) -> dict[str, str]:
    """Return the entries that a worker starts with. They take all slots, until they are replaced."""
    return {word(pool): "0/" for one in config.backends if one.route.max_requests for pool in one.pools}


def is_complete(reply: Sequence[str]) -> bool:
    """Return whether an old worker's reply to COMMANDS has all requests that may take a slot there.

    A slow worker may still accept connections while the new one runs, and a reply may be cut short.
    """
    return reply.count("Stopping: 1") == COMMANDS.count("show info")


def entries(config: ProxyConfig, sessions: Sequence[str], asked_at: float) -> dict[str, str]:
    """Return TIME/SERVER=SLOTS,... by backend, given the old workers' replies and a Unix time before them.

    A queued request may yet go to any server. So may one that has no server yet, unless its route can pass it
    to the current worker.
    """
    used = Counter[tuple[str, str]]()
    for match in filter(None, map(_SESSION.match, sessions)):
        used[match[1], "" if match[3] == _QUEUED else match[2]] += 1
    found = {}
    for backend in (one for one in config.backends if one.route.max_requests):
        for pool, servers in backend.pools.items():
            undecided = used[pool, ""] + (0 if backend.route.hold_timeout else used[pool, _NO_SERVER])
            slots = {name: used[pool, name] + undecided for name in map(backends.server_name, servers)}
            text = ",".join(f"{name}={count:d}" for name, count in slots.items())
            if any(slots.values()) and len(text) <= versions.MAX_ENTRY_LENGTH:
                found[word(pool)] = f"{asked_at * 1000:.0f}/{text}"
    return found
