"""This process's claim on the processor.

What belongs here: asking the kernel for it. What does not: who deserves it (daemon.py); the share of a whole
unit, which systemd gives (deploy/swarmpy.service).
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

AUTOGROUP = Path("/proc/self/autogroup")


def set_niceness(niceness: int) -> None:
    """Run with that niceness, as far as this process may.

    Most kernels compare processes by their niceness only within a session (sched(7), "The autogroup
    feature"), and a daemon has one of its own: so that session gets the same one. Not where it belongs to
    somebody else, whose shell would run before all others, too.
    """
    with suppress(PermissionError):  # in a container without CAP_SYS_NICE it does without
        os.setpriority(os.PRIO_PROCESS, 0, niceness)
    if os.getsid(0) == os.getpid():
        with suppress(OSError):  # the kernel has none
            AUTOGROUP.write_text(str(niceness))
