"""Lets the event loop run a given number of iterations."""

import asyncio


async def turns(count):
    for _ in range(count):
        await asyncio.sleep(0)
