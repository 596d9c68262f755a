"""In-memory streams for image transfers."""

import asyncio

from swarmpy.ports import Body


class End:
    """One end of a stream."""

    def __init__(self, inbox: asyncio.Queue[Body], outbox: asyncio.Queue[Body]) -> None:
        self.recv, self.send = inbox.get, outbox.put
