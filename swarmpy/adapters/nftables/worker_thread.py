"""Runs blocking kernel operations off the event loop, and converts OSError to NetworkError."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TypeVar

from swarmpy.ports import NetworkError

T = TypeVar("T")


async def run(description: str, func: Callable[..., T], *args: object) -> T:
    """Call `func` on a worker thread. `description` names the affected object in the error message.

    An OSError, such as a link that disappears or a lack of file descriptors, is raised as NetworkError so
    that the caller can continue with other work.
    """
    try:
        return await asyncio.to_thread(func, *args)
    except NetworkError:  # a NetlinkError is also an OSError, and already names the failed operation
        raise
    except OSError as error:
        raise NetworkError(f"cannot inspect or update {description}: {error}") from None
