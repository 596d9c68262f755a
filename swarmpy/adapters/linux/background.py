"""The command prefix that runs a child process at low CPU and I/O priority, and ends it with the daemon."""

from __future__ import annotations

import os
import subprocess
from functools import cache

_OWN_SCOPE = (
    "systemd-run", "--scope", "--quiet", "--collect", "-p", "CPUWeight=10", "-p", "IOWeight=10", "--",
)  # fmt: skip
_LOW_PRIORITY = (
    "sh", "-c", '{ echo 19 >/proc/self/autogroup; } 2>/dev/null; exec "$@"', "sh",
    "setpriv", "--pdeathsig", "INT", "ionice", "-c", "2", "-n", "7", "nice", "-n", "39",
)  # fmt: skip
"""The idle I/O class could starve the process for good. The niceness is relative to the daemon's."""


@cache
def launcher() -> tuple[str, ...]:
    """Return the prefix. The first call blocks. Start the command in a session of its own.

    Niceness counts only within a session or cgroup, and the daemon's unit has a high CPU weight. Under
    systemd the command therefore gets a scope of its own.
    """
    if "INVOCATION_ID" in os.environ:
        try:
            subprocess.run([*_OWN_SCOPE, "true"], capture_output=True, check=True, timeout=10)
        except (OSError, subprocess.SubprocessError):
            return _LOW_PRIORITY
        return (*_OWN_SCOPE, *_LOW_PRIORITY)
    return _LOW_PRIORITY
