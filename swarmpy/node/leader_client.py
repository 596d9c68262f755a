"""How a node speaks to the leader, of which it knows no more than who the managers are.

What belongs here: finding the leader among them. What does not: the agent's session, which looks for it in
its own way (agent/session).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress

from swarmpy.ports import Body, RefusedError, Wire, WireError

BESIDE = 1.0
"""Seconds for which a manager is asked alone who may be dead."""


class LeaderClient:
    """`known()` gives (node id, address) of managers."""

    def __init__(self, wire: Wire, known: Callable[[], list[tuple[str, str]]]) -> None:
        self._wire, self._known = wire, known

    async def tell(self, method: str, body: Body, *, timeout: float) -> None:
        """Tell the leader something on leaving: all managers are asked at once, so that a dead one holds up
        nothing. Best effort, within `timeout` seconds."""
        known = dict.fromkeys(address for _, address in self._known() if address)
        calls = [asyncio.create_task(self._wire.call(one, method, body, timeout=timeout)) for one in known]
        try:
            for call in asyncio.as_completed(calls):
                with suppress(WireError, RefusedError):
                    await call
                    return
        finally:
            await _end(calls)

    async def call(self, method: str, body: Body, *, timeout: float = 10.0) -> Body:
        """Call the leader, wherever it is. While one manager is silent for a while, the
        next is asked: a dead one holds up nothing. Raises WireError or RefusedError of the last one heard."""
        problem: Exception = WireError("this node knows no manager")
        queue = [address for _, address in self._known()]
        calls: dict[str, asyncio.Task[Body]] = {}
        waiting: set[asyncio.Task[Body]] = set()
        try:
            while queue or waiting:
                address = queue.pop(0) if queue else ""
                if address and address not in calls:
                    asked = self._wire.call(address, method, body, timeout=timeout)
                    calls[address] = asyncio.create_task(asked)
                    waiting.add(calls[address])
                elif queue or not waiting:
                    continue
                done, waiting = await asyncio.wait(
                    waiting, timeout=BESIDE if queue else None, return_when=asyncio.FIRST_COMPLETED
                )
                for call in done:
                    try:
                        return await call
                    except RefusedError as refused:
                        if refused.code != "NotLeader":
                            raise
                        problem = refused
                        queue.insert(0, str(refused.data.get("leader") or ""))
                    except WireError as error:
                        problem = error
            raise problem
        finally:
            await _end(calls.values())


async def _end(calls: Collection[asyncio.Task[Body]]) -> None:
    for call in calls:
        call.cancel()
    await asyncio.gather(*calls, return_exceptions=True)
