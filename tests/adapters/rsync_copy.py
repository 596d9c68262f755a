"""A copy between two directories, made by two confined rsync processes."""

import asyncio
from pathlib import Path

from swarmpy.adapters.volumes import rsync
from swarmpy.model.streams.volumes import Pass
from tests.adapters.file_trees import describe
from tests.contracts.links import QueueLink, link_pair


class Copy:
    def __init__(self, root: Path) -> None:
        self.source, self.target, self.old = (root / name for name in ("source", "target", "old"))
        self.source.mkdir()
        self.target.mkdir()

    def start(self, kind: Pass, basis: Path | None = None) -> tuple[asyncio.Future, QueueLink]:
        self.sender, self.receiver = link_pair()
        ends = (
            rsync.send(self.source, self.sender, kind),
            rsync.receive(self.target, self.receiver, kind, basis),
        )
        return asyncio.gather(*ends, return_exceptions=True), self.sender

    async def run(self, *kinds: Pass, basis: Path | None = None) -> int:
        """Run passes, and return the bytes that the source sent."""
        sent = 0
        for kind in kinds:
            running, sender = self.start(kind, basis)
            assert await running == [None, None]
            sent += sender.written
        return sent

    async def finish(self) -> int:
        sent = await self.run(Pass.DIFFERENCE, Pass.VERIFY)
        assert describe(self.target) == describe(self.source)
        return sent
