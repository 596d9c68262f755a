"""An RPC client that finds the leader among the known managers.

The agent's session (agent/session) has its own leader discovery.
"""

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress

from swarmpy.model.messages import Claim, to_body
from swarmpy.ports import Body, RemoteError, RpcTransport, TransportError

HEDGE_DELAY = 1.0
"""Seconds to wait for one manager before also trying the next."""


class LeaderClient:
    """Calls the leader. `get_managers` returns the (node ID, address) of each known manager.

    Every request carries `claim()`, so that the leader can tell this machine from a copy of it.
    """

    def __init__(
        self,
        transport: RpcTransport,
        get_managers: Callable[[], list[tuple[str, str]]],
        claim: Callable[[], Claim],
    ) -> None:
        self._transport = transport
        self._get_managers = get_managers
        self._claim = claim

    async def notify(self, method: str, body: Body, *, timeout: float) -> None:
        """Send a best-effort notice to the leader within `timeout` seconds.

        All managers are called concurrently, so that a dead one does not delay shutdown.
        """
        body = {**body, "claim": to_body(self._claim())}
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
        """Call the leader, following redirects and hedging after `HEDGE_DELAY` in case a manager is dead.

        Raises the last TransportError or RemoteError if no call succeeds.
        """
        body = {**body, "claim": to_body(self._claim())}
        last_error: Exception = TransportError("no manager address is known to this node")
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
