"""File descriptor helpers for a process that holds thousands: the leader has one per node."""

import resource
import select

NOFILE_LIMIT = 65536
"""Matches deploy/swarmpy.service."""


def raise_nofile_limit() -> None:
    """Raise the soft RLIMIT_NOFILE to `NOFILE_LIMIT`, capped by the hard limit.

    A process started from a shell gets 1,024, for compatibility with select(2).
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(NOFILE_LIMIT, hard)), hard))


def wait_readable(descriptor: int, timeout: float) -> bool:
    """Block until `descriptor` is readable or has an error. Return False after `timeout` seconds."""
    poller = select.poll()
    poller.register(descriptor, select.POLLIN)
    return bool(poller.poll(1000 * max(0.0, timeout)))
