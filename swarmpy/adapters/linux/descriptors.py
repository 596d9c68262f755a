"""Descriptors in a process that has thousands: a leader holds one for each node.

What belongs here: being allowed so many, and waiting for one outside the event loop. What does not: how many
anybody may take.
"""

from __future__ import annotations

import resource
import select

NOFILE_LIMIT = 65536
"""As in deploy/swarmpy.service."""


def raise_nofile_limit() -> None:
    """Raise this process's own limit, as far as the administrator's (the hard one) lets it. Begun from a
    shell it has 1,024, for the sake of programs that use select(2)."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(NOFILE_LIMIT, hard)), hard))


def wait_readable(descriptor: int, timeout: float) -> bool:
    """Block until there is something to read, or an error; False where the time was over first."""
    poller = select.poll()
    poller.register(descriptor, select.POLLIN)
    return bool(poller.poll(1000 * max(0.0, timeout)))
