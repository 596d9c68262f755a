"""One-off messages from the leader to agents over their sessions, without retries."""

import asyncio
from collections.abc import Callable, Mapping

from swarmpy.manager.dispatcher.session import Session
from swarmpy.model import messages as m
from swarmpy.ports import TransportError

SEND_TIMEOUT = 2.0
"""Seconds within which a session must accept a message before its node counts as unreachable."""


class AgentNotifier:
    """Sends messages to agents. `sessions()` returns the open sessions by node ID."""

    def __init__(self, sessions: Callable[[], Mapping[str, Session]]) -> None:
        self.sessions = sessions
        self._in_flight: set[asyncio.Future[bool]] = set()

    async def notify(self, messages: Mapping[str, m.LeaderMessage]) -> list[str]:
        """Send each node its message concurrently, and return the nodes not reached in time.

        A message that timed out may still arrive: a send is never cancelled midway, and runs until it
        completes or the session ends.
        """
        sessions = self.sessions()
        jobs = {
            asyncio.ensure_future(_send(sessions.get(node), message)): node
            for node, message in messages.items()
        }
        if not jobs:
            return []
        self._in_flight.update(jobs)
        for job in jobs:
            job.add_done_callback(self._in_flight.discard)
        await asyncio.wait(jobs, timeout=SEND_TIMEOUT)
        return sorted(node for job, node in jobs.items() if not (job.done() and job.result()))


async def _send(session: Session | None, message: m.LeaderMessage) -> bool:
    if session is None:
        return False
    try:
        await session.send(message)
    except TransportError:
        return False
    return True
