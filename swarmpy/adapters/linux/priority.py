"""CPU scheduling priority of this process. The unit's CPU share is set in deploy/swarmpy.service."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

AUTOGROUP = Path("/proc/self/autogroup")


def set_niceness(niceness: int) -> None:
    """Set the niceness of this process, if permitted.

    Most kernels compare niceness only within a session (sched(7), "The autogroup feature"), so a session
    leader also sets its autogroup's niceness. An inherited session is left unchanged, because the user's
    shell would get the same priority.
    """
    with suppress(PermissionError):  # e.g. in a container without CAP_SYS_NICE
        os.setpriority(os.PRIO_PROCESS, 0, niceness)
    if os.getsid(0) == os.getpid():
        with suppress(OSError):  # the kernel may have no autogroup support
            AUTOGROUP.write_text(str(niceness))
