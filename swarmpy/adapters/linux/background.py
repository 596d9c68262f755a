"""The command prefix that runs a child process at low CPU and I/O priority, and ends it with the daemon."""

from __future__ import annotations

import os
import subprocess
from functools import cache

_OWN_SCOPE = (
    "systemd-run", "--scope", "--quiet", "--collect", "-p", "CPUWeight=10", "-p", "IOWeight=10", "--",
)  # fmt: skip
NICENESS = 10
"""About a tenth of an ordinary process's share. Less could keep a backup from ever ending on a busy node."""


@cache
def launcher(*, low: bool = True) -> tuple[str, ...]:
    """Return the prefix, for low or ordinary priority. This blocks. Start the command in a new session.

    Niceness counts only within a session or cgroup, and the daemon's unit has a high CPU weight. Under
    systemd, a command with low priority therefore gets a scope of its own.
    """
    increment = (NICENESS if low else 0) - os.getpriority(os.PRIO_PROCESS, os.getpid())
    common = ("setpriv", "--pdeathsig", "INT", "nice", "-n", str(max(increment, 0)))
    if not low:
        return common
    session = ("sh", "-c", f'{{ echo {NICENESS} >/proc/self/autogroup; }} 2>/dev/null; exec "$@"', "sh")
    return (*session, *(_OWN_SCOPE if _can_start_scope() else ()), "ionice", "-c", "2", "-n", "7", *common)


def _can_start_scope() -> bool:
    if "INVOCATION_ID" not in os.environ:
        return False
    try:
        subprocess.run([*_OWN_SCOPE, "true"], capture_output=True, check=True, timeout=10)
    except (OSError, subprocess.SubprocessError):
        return False
    return True
