"""Whether this machine can be the node that it asks to be: tried before a cluster hears of it.

What belongs here: trying the disk and the port. What does not: using them (member.py).
"""

from __future__ import annotations

from swarmpy.model.errors import FailedPrecondition
from swarmpy.node.dependencies import Toolbox
from swarmpy.pki.encryption import KEY_FILE
from swarmpy.ports import WireError

FILE = "trial"
ROOM = 64
"""Free megabytes (2**20 bytes) that a manager needs: its log may grow by as many before it is trimmed."""


async def try_disk(tools: Toolbox) -> None:
    """See that the state directory takes a file and keeps it, without what an earlier membership left there.
    Raises FailedPrecondition."""

    def attempt() -> None:
        try:
            tools.disk.replace(FILE, b"written to see whether it can be\n")
        finally:
            tools.disk.unlink(FILE)

    try:
        if tools.disk.exists(KEY_FILE):  # a join or a leave was cut off in the middle
            tools.wipe()
        await tools.disk.work(attempt)
    except OSError as error:
        raise FailedPrecondition(
            "this machine cannot be a node: the disk of its state directory refuses "
            f"({error.strerror or error}); see that it has room and can be written, then try again"
        ) from error


async def unfit(tools: Toolbox, listen: str) -> str:
    """Why this machine cannot be a manager that listens on HOST:PORT, as a sentence; "" where it can."""
    free = tools.room() >> 20
    if free < ROOM:
        return (
            f"this machine cannot be a manager: the disk of its state directory has {free} MB left and the "
            f"managers' log needs {ROOM}; make room there, then try again"
        )
    try:
        await tools.try_listening(listen)
    except WireError as error:
        return f"this machine cannot be a manager: {error}"
    return ""
