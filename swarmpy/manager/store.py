"""The world on this manager: the state machine that the log drives, and those who watch it.

What belongs here: applying committed entries, saving and loading the world, waking those who wait for a
change. What does not: deciding anything, talking to the log (writer.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from swarmpy import __version__
from swarmpy.model import codec
from swarmpy.ports import Image, UnreadableError
from swarmpy.state.changes import Batch
from swarmpy.state.serialization import load, save
from swarmpy.state.snapshot import Snapshot, apply

NEWER = f"a newer swarmpy than {__version__} wrote it; install that one here, too"

Watcher = Callable[[Snapshot, Snapshot], None]
"""Called with (old, new) after each accepted batch, in order, within the event loop's turn."""


class Store:
    """ports.Machine over the immutable Snapshot."""

    def __init__(self) -> None:
        self.world = Snapshot()
        self._read: tuple[bytes, Batch] | None = None
        self._watchers: list[Watcher] = []
        self._moved: asyncio.Event = asyncio.Event()

    def entry(self, batch: Batch) -> bytes:
        """The batch for the log. Raises CodecError where it could not be read again: once committed, such an
        entry would stop every manager."""
        entry = codec.encode(batch)
        self._read = entry, codec.decode(Batch, entry)
        return entry

    def apply(self, index: int, entry: bytes) -> bool:
        """Apply a committed entry; whether it was accepted. A refused one changes nothing, on any replica.
        Raises UnreadableError."""
        before, read, self._read = self.world, self._read, None
        try:
            batch = read[1] if read is not None and read[0] == entry else codec.decode(Batch, entry)
        except codec.CodecError as error:
            raise UnreadableError(f"this manager cannot read entry {index}: {NEWER} ({error})") from None
        self.world, accepted = apply(before, batch, index)
        if accepted:
            self._wake(before)
        return accepted

    def save(self) -> Callable[[], Image]:
        """Capture the world now; the returned function encodes it (it shares nothing that changes)."""
        world = self.world
        return lambda: save(world)

    def load(self, image: Image) -> Callable[[], None]:
        """Decode a saved world; the returned function takes it over. Raises ValueError when it is not one."""
        try:
            world = load(image)
        except codec.CodecError as error:  # the log has checked that the bytes are those that were written
            raise ValueError(f"this manager cannot read its saved state: {NEWER} ({error})") from None

        def take() -> None:
            before, self.world = self.world, world
            self._wake(before)

        return take

    def watch(self, watcher: Watcher) -> Callable[[], None]:
        """Call `watcher` after each change; returns what ends that."""
        self._watchers.append(watcher)
        return lambda: self._watchers.remove(watcher)

    async def changed(self, since: int, *, timeout: float) -> Snapshot:
        """The world as soon as its version is above `since`, or as it is after `timeout` seconds."""
        try:
            async with asyncio.timeout(timeout):
                while self.world.version <= since:
                    await self._moved.wait()
        except TimeoutError:
            return self.world
        return self.world

    def _wake(self, before: Snapshot) -> None:
        moved, self._moved = self._moved, asyncio.Event()
        moved.set()
        for watcher in tuple(self._watchers):
            watcher(before, self.world)
