"""The way from any manager to the leader, which may be this manager itself.

What belongs here: who leads, and one call to it. What does not: asking again (whoever calls), nodes that do
not know who leads (node/leader_client.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress

from swarmpy.model.errors import Refusal
from swarmpy.model.ids import node_of
from swarmpy.ports import Body, CallHandler, Log, LogError, Peer, RefusedError, Wire, WireError

CallLeader = Callable[[str, Body], Awaitable[Body]]


class Leader:
    """`seat` is this manager's id in the log, `own()` its address; `calls` is what it serves, by method."""

    def __init__(
        self, seat: str, own: Callable[[], str], log: Log, wire: Wire, calls: Mapping[str, CallHandler]
    ) -> None:
        self._seat, self._own, self._log, self._wire, self._calls = seat, own, log, wire, calls

    def address(self) -> str:
        """Where the leader is dialled; "" while there is none."""
        status = self._log.status()
        if status.leader == self._seat:
            return self._own()  # the log may still have another one
        return next((one.address for one in status.members if one.id == status.leader), "")

    async def call(self, method: str, body: Body, *, timeout: float = 5.0) -> Body:
        """Call the leader. Raises RefusedError or WireError.

        A machine that lost its power answers nothing: one that is the leader no more is not waited for, or
        every call would wait its time out although the others have long elected another.
        """
        if self._log.status().leader == self._seat:
            return await self._call_here(method, body)
        address = self.address()
        if not address:
            raise RefusedError("NotLeader", "there is no leader at the moment")
        call = asyncio.ensure_future(self._wire.call(address, method, body, timeout=timeout))
        deposed = asyncio.ensure_future(self._until_deposed(address))
        try:
            await asyncio.wait({call, deposed}, return_when=asyncio.FIRST_COMPLETED)
            if not call.done():
                raise WireError(f"the leader at {address} was lost")
            return call.result()
        finally:
            call.cancel()
            deposed.cancel()
            await asyncio.gather(call, deposed, return_exceptions=True)

    async def _call_here(self, method: str, body: Body) -> Body:
        try:
            return await self._calls[method](Peer(node_of(self._seat), "manager", "", ""), body)
        except Refusal as refusal:  # as the wire says it to others
            raise RefusedError(type(refusal).__name__, refusal.message) from None

    async def _until_deposed(self, address: str) -> None:
        """Return once another member leads, or the log stops."""
        status = self._log.status()
        with suppress(LogError):
            while self.address() in ("", address):
                status = await self._log.wait_status(status)
