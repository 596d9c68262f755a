"""Runs blocking kernel operations off the event loop, and converts OSError to NetworkError."""

import asyncio
from collections.abc import Callable

from swarmpy.ports import NetworkError


async def run[T](description: str, func: Callable[..., T], *args: object) -> T:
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
