"""The way from any manager to the leader, which may be this manager itself.

What belongs here: who leads, and one call to it. What does not: asking again (whoever calls), nodes that do
not know who leads (node/leader_client.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress

from swarmpy.model.errors import ClusterError
from swarmpy.model.ids import node_id_of
from swarmpy.ports import (
    Body,
    CallHandler,
    Peer,
    RaftError,
    RemoteError,
    ReplicatedLog,
    RpcTransport,
    TransportError,
)

CallLeader = Callable[[str, Body], Awaitable[Body]]


class LeaderClient:
    """`seat` is this manager's id in the log, `own()` its address; `calls` is what it serves, by method."""

    def __init__(
        self,
        seat: str,
        own_address: Callable[[], str],
        log: ReplicatedLog,
        transport: RpcTransport,
        handlers: Mapping[str, CallHandler],
    ) -> None:
        self._member_id, self._own_address, self._log, self._transport, self._handlers = (
            seat,
            own_address,
            log,
            transport,
            handlers,
        )

    def address(self) -> str:
        """Where the leader is dialled; "" while there is none."""
        status = self._log.status()
        if status.leader == self._member_id:
            return self._own_address()  # the log may still have another one
        return next((member.address for member in status.members if member.id == status.leader), "")

    async def call(self, method: str, body: Body, *, timeout: float = 5.0) -> Body:
        """Call the leader. Raises RefusedError or WireError.

        A machine that lost its power answers nothing: one that is the leader no more is not waited for, or
        every call would wait its time out although the others have long elected another.
        """
        if self._log.status().leader == self._member_id:
            return await self._call_local(method, body)
        address = self.address()
        if not address:
            raise RemoteError("NotLeader", "there is no leader at the moment")
        call = asyncio.ensure_future(self._transport.call(address, method, body, timeout=timeout))
        leader_changed = asyncio.ensure_future(self._wait_leader_change(address))
        try:
            await asyncio.wait({call, leader_changed}, return_when=asyncio.FIRST_COMPLETED)
            if not call.done():
                raise TransportError(f"the leader at {address} was lost")
            return call.result()
        finally:
            call.cancel()
            leader_changed.cancel()
            await asyncio.gather(call, leader_changed, return_exceptions=True)

    async def _call_local(self, method: str, body: Body) -> Body:
        try:
            return await self._handlers[method](Peer(node_id_of(self._member_id), "manager", "", ""), body)
        except ClusterError as error:  # as the wire says it to others
            raise RemoteError(type(error).__name__, error.message) from None

    async def _wait_leader_change(self, address: str) -> None:
        """Return once another member leads, or the log stops."""
        status = self._log.status()
        with suppress(RaftError):
            while self.address() in ("", address):
                status = await self._log.wait_status(status)
