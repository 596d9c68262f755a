"""Keeps `max-requests` in force across a reload. Otherwise the old and the new worker would each count only
their own requests.

The daemon tells the current worker which slots the old workers still use, and requests.lua leaves those slots
free. Each entry of LENT_FILE expires, so that a route keeps serving if the daemon stops.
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
"""Seconds for which a reported count stays valid. A new worker waits as long for its first count."""
COMMANDS = ("show info", "show sess", "show info")
"""What an old worker is asked; see `is_complete`."""
_NO_SERVER = "<none>"
_SESSION = re.compile(r"0x[0-9a-f]+: .* be=(\S+:\S+) srv=(\S+) .* scb=\[(\d+),", re.ASCII)
_QUEUED = "2"
"""SC_ST_QUE."""


def unknown(config: ProxyConfig) -> dict[str, str]:
    """Return the entries that a new worker starts with. They mark every slot as used, until the daemon
    replaces them with real counts.
    """
    return {word(pool): "0/" for one in config.backends if one.route.max_requests for pool in one.pools}


def is_complete(reply: Sequence[str]) -> bool:
    """Return whether an old worker's reply to COMMANDS lists every request that may take a slot there.

    `show info` must report that the worker is stopping both before and after the list of sessions. A slow
    worker may still accept connections while the new one runs, and a reply may be cut short.
    """
    return reply.count("Stopping: 1") == COMMANDS.count("show info")


def entries(config: ProxyConfig, sessions: Sequence[str], asked_at: float) -> dict[str, str]:
    """Return the entries of LENT_FILE by backend, each in the form TIME/SERVER=SLOTS,...

    `sessions` has the old workers' replies, and `asked_at` is a Unix time from before they were asked. A
    queued request counts against every server, because it may yet go to any of them. So does a request that
    has no server yet, unless its route has a hold timeout and can therefore pass it to the current worker.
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
