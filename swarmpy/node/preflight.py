"""Whether this machine can be the node that it asks to be: tried before a cluster hears of it.

What belongs here: trying the disk and the port. What does not: using them (member.py).
"""

from __future__ import annotations

from swarmpy.model.errors import FailedPrecondition
from swarmpy.node.dependencies import NodeDependencies
from swarmpy.pki.encryption import KEY_FILE
from swarmpy.ports import TransportError

PROBE_FILE = "trial"
MIN_FREE_MB = 64
"""Free megabytes (2**20 bytes) that a manager needs: its log may grow by as many before it is trimmed."""


async def check_disk(deps: NodeDependencies) -> None:
    """See that the state directory takes a file and keeps it, without what an earlier membership left there.
    Raises FailedPrecondition."""

    def write_probe_file() -> None:
        try:
            deps.disk.replace(PROBE_FILE, b"written to see whether it can be\n")
        finally:
            deps.disk.unlink(PROBE_FILE)

    try:
        if deps.disk.exists(KEY_FILE):  # a join or a leave was cut off in the middle
            deps.wipe()
        await deps.disk.run_blocking(write_probe_file)
    except OSError as error:
        raise FailedPrecondition(
            "this machine cannot be a node: the disk of its state directory refuses "
            f"({error.strerror or error}); see that it has room and can be written, then try again"
        ) from error


async def manager_blocker(deps: NodeDependencies, listen: str) -> str:
    """Why this machine cannot be a manager that listens on HOST:PORT, as a sentence; "" where it can."""
    free = deps.free_disk_bytes() >> 20
    if free < MIN_FREE_MB:
        return (
            f"this machine cannot be a manager: the disk of its state directory has {free} MB left and the "
            f"managers' log needs {MIN_FREE_MB}; make room there, then try again"
        )
    try:
        await deps.check_listen(listen)
    except TransportError as error:
        return f"this machine cannot be a manager: {error}"
    return ""
