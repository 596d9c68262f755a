"""Aborting the proxy's connections to the tasks of a lost node. Blocking.

The kernel does it, so every worker meets an ordinary connection error, and retries or answers 502.
HAProxy's own `shutdown session` gives no answer in newer versions, and so invites the client to try again.
"""

import logging
from collections.abc import Collection

from swarmpy.adapters.linux import connections
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.ports import NetworkError

logger = logging.getLogger(__name__)


def abort_connections(namespace: str, addresses: Collection[str]) -> None:
    """Abort a namespace's TCP connections to these addresses. A failure is logged, and leaves them open."""
    try:
        run_in_netns(namespace, lambda: connections.abort(addresses, through_vips=False))
    except (NetworkError, OSError) as error:
        logger.warning("cannot abort the proxy's connections to lost tasks: error=%s", error)
