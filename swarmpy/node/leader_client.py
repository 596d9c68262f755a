"""How a node speaks to the leader, of which it knows no more than who the managers are.

What belongs here: finding the leader among them. What does not: the agent's session, which looks for it in
its own way (agent/session).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress

from swarmpy.ports import Body, RemoteError, RpcTransport, TransportError

HEDGE_DELAY = 1.0
"""Seconds for which a manager is asked alone who may be dead."""


class LeaderClient:
    """`known()` gives (node id, address) of managers."""

    def __init__(self, transport: RpcTransport, get_managers: Callable[[], list[tuple[str, str]]]) -> None:
        self._transport, self._get_managers = transport, get_managers

    async def notify(self, method: str, body: Body, *, timeout: float) -> None:
        """Tell the leader something on leaving: all managers are asked at once, so that a dead one holds up
        nothing. Best effort, within `timeout` seconds."""
        addresses = dict.fromkeys(address for _, address in self._get_managers() if address)
        calls = [
            asyncio.create_task(self._transport.call(address, method, body, timeout=timeout))
            for address in addresses
        ]
        try:
            for call in asyncio.as_completed(calls):
                with suppress(TransportError, RemoteError):
                    await call
                    return
        finally:
            await _cancel_all(calls)

    async def call(self, method: str, body: Body, *, timeout: float = 10.0) -> Body:
        """Call the leader, wherever it is. While one manager is silent for a while, the
        next is asked: a dead one holds up nothing. Raises WireError or RefusedError of the last one heard."""
        last_error: Exception = TransportError("this node knows no manager")
        queue = [address for _, address in self._get_managers()]
        calls: dict[str, asyncio.Task[Body]] = {}
        pending: set[asyncio.Task[Body]] = set()
        try:
            while queue or pending:
                address = queue.pop(0) if queue else ""
                if address and address not in calls:
                    request = self._transport.call(address, method, body, timeout=timeout)
                    calls[address] = asyncio.create_task(request)
                    pending.add(calls[address])
                elif queue or not pending:
                    continue
                done, pending = await asyncio.wait(
                    pending, timeout=HEDGE_DELAY if queue else None, return_when=asyncio.FIRST_COMPLETED
                )
                for call in done:
                    try:
                        return await call
                    except RemoteError as remote_error:
                        if remote_error.code != "NotLeader":
                            raise
                        last_error = remote_error
                        queue.insert(0, str(remote_error.data.get("leader") or ""))
                    except TransportError as error:
                        last_error = error
            raise last_error
        finally:
            await _cancel_all(calls.values())


async def _cancel_all(calls: Collection[asyncio.Task[Body]]) -> None:
    for call in calls:
        call.cancel()
    await asyncio.gather(*calls, return_exceptions=True)
