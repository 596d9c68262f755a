"""Lets a command that waits outlast an election or a restart of the daemon.

Every wait polls through here. One that failed while the work went on would have a script repeat that work.
"""

import time
from collections.abc import Callable

from swarmpy.client.api import ApiError
from swarmpy.client.errors import (
    CommandError,
    ConnectionLostError,
    DaemonUnreachableError,
    RequestTimeoutError,
)

OUTAGE_TIMEOUT = 120.0
"""Seconds that a wait lasts without an answer."""
RETRY_INTERVAL = 0.5
STORED = "The change is stored, and continues when the cluster has a leader."


def is_outage(error: CommandError) -> bool:
    """Return whether the request got no answer, so that the next one may."""
    if isinstance(error, ApiError):
        return error.status == 503
    return isinstance(error, ConnectionLostError | DaemonUnreachableError | RequestTimeoutError)


def outlast_outage[T](
    read: Callable[[], T],
    report: Callable[[str], None],
    outlook: str = STORED,
    *,
    is_transient: Callable[[CommandError], bool] = is_outage,
) -> T:
    """Call `read` until it is answered, and `report` the first failure.

    Raises CommandError in the end, with `outlook`, which says what becomes of the work.
    """
    deadline = None
    while True:
        try:
            return read()
        except CommandError as error:
            if not is_transient(error):
                raise
            if deadline is None:
                deadline = time.monotonic() + OUTAGE_TIMEOUT
                report(f"Waiting up to {OUTAGE_TIMEOUT:g} s for an answer: {error.message}")
            elif time.monotonic() > deadline:
                raise CommandError(f"{error.message}\n{outlook}".rstrip()) from None
        time.sleep(RETRY_INTERVAL)
