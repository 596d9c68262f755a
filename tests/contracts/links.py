"""The two ends of a `ports.CopyLink` in one process."""

import asyncio


class QueueLink:
    def __init__(self, incoming: asyncio.Queue[bytes], outgoing: asyncio.Queue[bytes]) -> None:
        self.read, self._outgoing = incoming.get, outgoing
        self.written, self._wrote = 0, asyncio.Event()
        self.reported: list[int] = []
        self.report = self.reported.append

    async def write(self, data: bytes) -> None:
        self.written += len(data)
        self._wrote.set()
        await self._outgoing.put(data)

    async def wait_written(self, size: int) -> None:
        while self.written < size:
            self._wrote.clear()
            await self._wrote.wait()


def link_pair() -> tuple[QueueLink, QueueLink]:
    there, back = asyncio.Queue[bytes](2), asyncio.Queue[bytes](2)
    return QueueLink(back, there), QueueLink(there, back)
