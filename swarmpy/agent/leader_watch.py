"""Finds a new leader while the agent's session is still with the old one.

A deposed leader that is short of memory or CPU can keep a session alive for longer than its successor waits
for the agents. So whenever the session's manager is in doubt, the agent asks the others whether one leads.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress

from swarmpy.model import messages as m
from swarmpy.ports import RemoteError, RpcTransport, TransportError

WELCOME_DELAY = 0.7
"""Seconds after which a manager that has not accepted the session is in doubt."""
QUERY_INTERVAL, QUERY_TIMEOUT = 0.5, 2.0
"""Seconds between the queries to one manager, and the timeout of each."""


class LeaderWatch:
    """Watches the session with the manager at `address`. `managers` returns each (node ID, address)."""

    def __init__(
        self, transport: RpcTransport, address: str, managers: Callable[[], Iterable[tuple[str, str]]]
    ) -> None:
        self._transport = transport
        self._address = address
        self._managers = managers
        self.manager_id = ""
        """The node ID of the session's manager, once it is connected."""
        self._unanswered = 0
        self._in_doubt = asyncio.Event()
        self._in_doubt.set()

    def on_heartbeat(self) -> None:
        """Note that a heartbeat is being sent. The previous one should have been answered by now."""
        if self._unanswered:
            self._in_doubt.set()
        self._unanswered += 1

    def on_message(self, message: m.LeaderMessage | None) -> None:
        """Note a message from the session's manager."""
        if isinstance(message, m.Welcome):  # it needed a quorum to register the node
            self._in_doubt.clear()
        elif isinstance(message, m.StatusAck) and not message.number:
            self._unanswered = max(0, self._unanswered - 1)
            if not message.has_quorum:
                self._in_doubt.set()
            elif not self._unanswered:
                self._in_doubt.clear()

    async def wait_for_successor(self) -> str:
        """Return the address of another manager once that leads. A healthy session causes no query."""
        await asyncio.sleep(WELCOME_DELAY)
        while True:
            await self._in_doubt.wait()
            queries = [
                asyncio.create_task(self._poll(address))
                for node_id, address in self._managers()
                if node_id != self.manager_id and address != self._address
            ]
            try:
                for query in asyncio.as_completed(queries):
                    if leader := await query:
                        return leader
            finally:
                for task in queries:
                    task.cancel()
                await asyncio.gather(*queries, return_exceptions=True)
            await asyncio.sleep(QUERY_INTERVAL)

    async def _poll(self, address: str) -> str:
        """Return `address` once the manager there says that it leads, or "" once the doubt has ended."""
        while True:
            with suppress(TransportError, RemoteError):
                reply = await self._transport.call(address, "cluster.managers", {}, timeout=QUERY_TIMEOUT)
                leads = reply.get("leader") == reply.get("responder") and reply.get("has_quorum", True)
                if leads and reply.get("member") and reply.get("leader") != self.manager_id:
                    return address
            await asyncio.sleep(QUERY_INTERVAL)
            if not self._in_doubt.is_set():
                return ""
