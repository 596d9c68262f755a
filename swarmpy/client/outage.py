"""Lets a command that waits outlast an election or a restart of the daemon."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

from swarmpy.client.api import ApiError
from swarmpy.client.errors import CommandError, ConnectionLostError, DaemonUnreachableError

T = TypeVar("T")

OUTAGE_TIMEOUT = 120.0
"""Seconds that a wait lasts without an answer."""
RETRY_INTERVAL = 0.5


def outlast_outage(read: Callable[[], T], report: Callable[[str], None]) -> T:
    """Call `read` until it is answered, and `report` the first failure. Raises CommandError in the end."""
    deadline = None
    while True:
        try:
            return read()
        except (ApiError, ConnectionLostError, DaemonUnreachableError) as error:
            if isinstance(error, ApiError) and error.status != 503:
                raise
            if deadline is None:
                deadline = time.monotonic() + OUTAGE_TIMEOUT
                report(f"Waiting up to {OUTAGE_TIMEOUT:g} s for the cluster to answer: {error.message}")
            elif time.monotonic() > deadline:
                raise CommandError(
                    f"{error.message}\nThe change is stored, and continues when the cluster has a leader."
                ) from None
        time.sleep(RETRY_INTERVAL)
