"""Work on the kernel in a thread, for the ports of this package.

What belongs here: that it does not hold up the loop, and how it fails. What does not: the work.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TypeVar

from swarmpy.ports import NetworkError

T = TypeVar("T")


async def run(description: str, func: Callable[..., T], *args: object) -> T:
    """What `work` returns. `what` it is about is said where the kernel fails: a link may go while it is
    looked at, or files be short, and who asked goes on with the rest. Raises FabricError."""
    try:
        return await asyncio.to_thread(func, *args)
    except NetworkError:  # a NetlinkError is also an OSError, and already names the failed operation
        raise
    except OSError as error:
        raise NetworkError(f"{description} cannot be looked at or changed: {error}") from None
