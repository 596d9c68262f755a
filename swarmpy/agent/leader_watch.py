"""Finds a new leader while the agent's session is still with the old one.

A deposed leader that is short of memory or CPU can keep a session alive for longer than its successor waits
for the agents. So whenever the session's manager is in doubt, the agent asks the others whether one leads.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress

from swarmpy.model import messages as m
from swarmpy.ports import RemoteError, RpcTransport, TransportError

WELCOME_DELAY = 0.7
"""Seconds after which a manager that has not accepted the session is in doubt."""
QUERY_INTERVAL, MAX_QUERY_INTERVAL = 0.5, 4.0
"""Bounds of the seconds between the queries to one manager, which grow with the age of the doubt. If all
agents kept asking, they would slow down the managers whose quorum the leader is waiting for.
"""
MIN_QUERY_TIMEOUT = 2.0
MAX_TOLERANCE, TOLERANCE_DECAY = 8.0, 0.1
"""The most unanswered heartbeats that raise no doubt, and how much that falls with each prompt reply."""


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
        self._tolerance = 1.0
        """Unanswered heartbeats that raise a doubt. It rises when the manager turns out to be only slow."""
        self._in_doubt = asyncio.Event()
        self._in_doubt.set()

    def on_heartbeat(self) -> None:
        """Note that a heartbeat is being sent. The previous one should have been answered by now."""
        if self._unanswered >= int(self._tolerance):
            self._in_doubt.set()
        self._unanswered += 1

    def on_message(self, message: m.LeaderMessage | None) -> None:
        """Note a message from the session's manager."""
        if isinstance(message, m.Welcome):  # it needed a quorum to register the node
            self._in_doubt.clear()
        elif isinstance(message, m.StatusAck) and not message.number:
            self._tolerance = min(max(1, self._tolerance - TOLERANCE_DECAY, self._unanswered), MAX_TOLERANCE)
            self._unanswered = max(0, self._unanswered - 1)
            if not message.has_quorum:
                self._in_doubt.set()
            elif self._unanswered < int(self._tolerance):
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
        clock = asyncio.get_running_loop().time
        started = clock()
        while True:
            interval = min(max(QUERY_INTERVAL, (clock() - started) / 4), MAX_QUERY_INTERVAL)
            timeout = max(MIN_QUERY_TIMEOUT, 2 * interval)
            with suppress(TransportError, RemoteError):
                reply = await self._transport.call(address, "cluster.managers", {}, timeout=timeout)
                leads = reply.get("leader") == reply.get("responder") and reply.get("has_quorum", True)
                if leads and reply.get("member") and reply.get("leader") != self.manager_id:
                    return address
            await asyncio.sleep(interval)
            if not self._in_doubt.is_set():
                return ""
