"""Telling agents something over the sessions that they have with this leader.

What belongs here: messages that are sent once, and who was not reached. What does not: what a session is
told until it knows it (dispatcher.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping

from swarmpy.manager.dispatcher.session import Session
from swarmpy.model import messages as m
from swarmpy.ports import TransportError

SEND_TIMEOUT = 2.0
"""Seconds within which an agent's session must take a message; the node counts as missing after them."""


class AgentNotifier:
    """`sessions()` gives the live ones by node id."""

    def __init__(self, sessions: Callable[[], Mapping[str, Session]]) -> None:
        self.sessions = sessions
        self._in_flight: set[asyncio.Future[bool]] = set()

    async def notify(self, messages: Mapping[str, m.LeaderMessage]) -> list[str]:
        """Tell each node its message, all at once; who was not reached in time.

        A message that a slow session has not taken by then may still arrive: sending is never broken off in
        the middle, and ends with the session at the latest.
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
