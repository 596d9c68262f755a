"""RPC client from any manager to the leader, which may be this manager. Callers handle retries."""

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
    """Calls the current leader. `member_id` and `own_address()` identify this manager, and `handlers` are its
    own RPC handlers by method.
    """

    def __init__(
        self,
        member_id: str,
        own_address: Callable[[], str],
        log: ReplicatedLog,
        transport: RpcTransport,
        handlers: Mapping[str, CallHandler],
    ) -> None:
        self._member_id = member_id
        self._own_address = own_address
        self._log = log
        self._transport = transport
        self._handlers = handlers

    def address(self) -> str:
        """Return the leader's address, or "" if there is no leader."""
        status = self._log.status()
        if status.leader == self._member_id:
            return self._own_address()  # the address in the Raft log may be out of date
        return next((member.address for member in status.members if member.id == status.leader), "")

    async def call(self, method: str, body: Body, *, timeout: float = 5.0) -> Body:
        """Call the leader. Raises RemoteError or TransportError.

        The call is abandoned as soon as another leader is elected. Otherwise every call to a powered-off
        leader would wait for its full timeout.
        """
        if self._log.status().leader == self._member_id:
            return await self._call_local(method, body)
        address = self.address()
        if not address:
            raise RemoteError("NotLeader", "the cluster currently has no leader")
        call = asyncio.ensure_future(self._transport.call(address, method, body, timeout=timeout))
        leader_changed = asyncio.ensure_future(self._wait_leader_change(address))
        try:
            await asyncio.wait({call, leader_changed}, return_when=asyncio.FIRST_COMPLETED)
            if not call.done():
                raise TransportError(f"the manager at {address} is no longer the leader")
            return call.result()
        finally:
            call.cancel()
            leader_changed.cancel()
            await asyncio.gather(call, leader_changed, return_exceptions=True)

    async def _call_local(self, method: str, body: Body) -> Body:
        try:
            return await self._handlers[method](Peer(node_id_of(self._member_id), "manager", "", ""), body)
        except ClusterError as error:  # same conversion as the transport does for remote callers
            raise RemoteError(type(error).__name__, error.message) from None

    async def _wait_leader_change(self, address: str) -> None:
        """Return when another member becomes leader or the Raft log stops."""
        status = self._log.status()
        with suppress(RaftError):
            while self.address() in ("", address):
                status = await self._log.wait_status(status)
