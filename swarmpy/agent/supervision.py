"""Restarts an agent component that has failed."""

import asyncio
from collections.abc import Awaitable, Callable

RESTART_DELAY = 1.0
"""Seconds before a failed component is restarted."""


async def supervise(component: Callable[[], Awaitable[None]]) -> None:
    """Run `component` until it returns, reporting any exception and restarting it.

    A node whose worker or session died silently would appear healthy but do nothing.
    """
    while True:
        try:
            return await component()
        except Exception as error:
            asyncio.get_running_loop().call_exception_handler(
                {"message": "agent component failed and will be restarted", "exception": error}
            )
        await asyncio.sleep(RESTART_DELAY)
