"""Aborting the proxy's connections to the tasks of a lost node. Blocking.

The kernel does it, so every worker meets an ordinary connection error, and retries or answers 502.
HAProxy's own `shutdown session` gives no answer in newer versions, and so invites the client to try again.
"""

from __future__ import annotations

import logging
import subprocess
from collections.abc import Iterable

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.ports import NetworkError

logger = logging.getLogger(__name__)

TIMEOUT = 10.0


def abort_connections(namespace: str, addresses: Iterable[str]) -> None:
    """Abort a namespace's TCP connections to these addresses. A failure is logged, and leaves them open."""
    targets = " or ".join(f"dst [{one}]" if ":" in one else f"dst {one}" for one in sorted(addresses))
    command = ["ss", "--kill", "--tcp", "--numeric", *targets.split()]

    def run() -> str:
        return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False).stderr

    try:
        problem = run_in_netns(namespace, run).strip()
    except (NetworkError, OSError, subprocess.TimeoutExpired) as error:
        problem = str(error)
    if problem:
        logger.warning("cannot abort the proxy's connections to lost tasks: error=%s", problem[:300])
