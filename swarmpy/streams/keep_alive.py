"""Long work on a stream, during which the sender sends `{}` to show that it is still there."""

import asyncio

from swarmpy.model.errors import Unavailable
from swarmpy.ports import Body, Stream

IDLE_TIMEOUT = 120.0
"""Seconds that a receiver waits for the next message."""
KEEP_ALIVE_INTERVAL = IDLE_TIMEOUT / 4


async def next_message(stream: Stream) -> Body:
    """Receive a message from a sender. Raises Unavailable if it is silent for too long."""
    try:
        async with asyncio.timeout(IDLE_TIMEOUT):
            return await stream.recv()
    except TimeoutError:
        raise Unavailable(f"the sender was silent for {IDLE_TIMEOUT:g} s") from None
