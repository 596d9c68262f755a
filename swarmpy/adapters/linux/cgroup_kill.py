"""Kills all processes of a cgroup and of its descendants, on cgroup v1 and v2."""

import os
import signal
from contextlib import suppress
from pathlib import Path


def kill_cgroup(directory: Path) -> None:
    """Send SIGKILL, and do not wait. A cgroup that is gone is no error. Raises OSError.

    Without `cgroup.kill` (v2, Linux 5.14), a process that is being forked can be missed. In a container it
    still ends with the first process of its PID namespace.
    """
    if (directory / "cgroup.kill").exists():
        with suppress(FileNotFoundError):
            (directory / "cgroup.kill").write_bytes(b"1")
        return
    for group, _, _ in os.walk(directory):
        with suppress(FileNotFoundError):
            # A process outside this PID namespace is listed as 0, which to kill(2) means our own group.
            for pid in filter(None, map(int, Path(group, "cgroup.procs").read_bytes().split())):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
