"""In-memory streams for image transfers."""

from __future__ import annotations

import asyncio

from swarmpy.ports import Body


class End:
    """One end of a stream."""

    def __init__(self, inbox: asyncio.Queue[Body], outbox: asyncio.Queue[Body]) -> None:
        self.recv, self.send = inbox.get, outbox.put
