"""The CPU priority and the OOM score of the processes that run the node. What the system refuses is left out.

The unit's CPU share is set in deploy/swarmpy.service. Other processes give these up: see children.py.
"""

import ctypes
import os
from contextlib import suppress
from functools import cache
from pathlib import Path

AUTOGROUP = Path("/proc/self/autogroup")
PROTECTED = -900
"""The OOM score of the daemon. It is not -1000, so that a leak of its own can still be ended."""
KILLED_FIRST = 1000
_MLOCK_ONFAULT = 1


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


def set_oom_score(pid: int, score: int) -> None:
    """Set the `oom_score_adj` of a process, if it still exists. Lowering it needs CAP_SYS_RESOURCE."""
    with suppress(OSError):
        Path(f"/proc/{pid}/oom_score_adj").write_text(str(score), encoding="ascii")


def protect_self() -> None:
    """Have the kernel kill this process and its future children last. A negative score is kept."""
    with suppress(OSError):
        if _own_oom_score() >= 0:
            set_oom_score(os.getpid(), PROTECTED)
    with suppress(OSError, AttributeError):  # an old C library has no mlock2
        _lock_code()


def _lock_code() -> None:
    """Keep the used pages of the interpreter and its libraries in memory.

    Long before it kills anything, the kernel drops them, and each function call then waits for the disk.
    """
    lock = ctypes.CDLL(None).mlock2
    for line in Path("/proc/self/maps").read_bytes().splitlines():
        addresses, access, _, _, inode, *_ = line.split()
        if access in (b"r-xp", b"r--p") and int(inode):
            start, end = (int(address, 16) for address in addresses.split(b"-"))
            lock(ctypes.c_void_p(start), ctypes.c_size_t(end - start), _MLOCK_ONFAULT)


@cache
def protect_running(program: str, argument: str, user_id: int = 0) -> None:
    """Give this process's OOM score to the user's processes of `program` that have `argument`. This blocks.

    They outlive the daemon, so an unprotected one may have started them. Later ones inherit the score, and
    so only the first call does anything.
    """
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            status = (process / "status").read_text(errors="replace")
            if (
                status.startswith(f"Name:\t{program}\n")
                and f"\nUid:\t{user_id}\t" in status
                and (process / "ns/mnt").samefile("/proc/self/ns/mnt")  # not in a container
                and os.fsencode(argument) in (process / "cmdline").read_bytes().split(b"\0")
            ):
                set_oom_score(int(process.name), _own_oom_score())


def _own_oom_score() -> int:
    return int(Path("/proc/self/oom_score_adj").read_bytes())
