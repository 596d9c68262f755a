"""The world on this manager: the state machine that the log drives, and those who watch it.

What belongs here: applying committed entries, saving and loading the world, waking those who wait for a
change. What does not: deciding anything, talking to the log (writer.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from swarmpy import __version__
from swarmpy.model import codec
from swarmpy.ports import SnapshotData, UnreadableEntryError
from swarmpy.state.changes import Batch
from swarmpy.state.serialization import load, save
from swarmpy.state.snapshot import ClusterState, apply

NEWER_VERSION_HINT = f"a newer swarmpy than {__version__} wrote it; install that one here, too"

Watcher = Callable[[ClusterState, ClusterState], None]
"""Called with (old, new) after each accepted batch, in order, within the event loop's turn."""


class Store:
    """ports.Machine over the immutable Snapshot."""

    def __init__(self) -> None:
        self.state = ClusterState()
        self._last_encoded: tuple[bytes, Batch] | None = None
        self._watchers: list[Watcher] = []
        self._change_event: asyncio.Event = asyncio.Event()

    def encode_entry(self, batch: Batch) -> bytes:
        """The batch for the log. Raises CodecError where it could not be read again: once committed, such an
        entry would stop every manager."""
        entry = codec.encode(batch)
        self._last_encoded = entry, codec.decode(Batch, entry)
        return entry

    def apply(self, index: int, entry: bytes) -> bool:
        """Apply a committed entry; whether it was accepted. A refused one changes nothing, on any replica.
        Raises UnreadableError."""
        before, cached, self._last_encoded = self.state, self._last_encoded, None
        try:
            batch = cached[1] if cached is not None and cached[0] == entry else codec.decode(Batch, entry)
        except codec.CodecError as error:
            raise UnreadableEntryError(
                f"this manager cannot read entry {index}: {NEWER_VERSION_HINT} ({error})"
            ) from None
        self.state, accepted = apply(before, batch, index)
        if accepted:
            self._notify(before)
        return accepted

    def save(self) -> Callable[[], SnapshotData]:
        """Capture the world now; the returned function encodes it (it shares nothing that changes)."""
        state = self.state
        return lambda: save(state)

    def load(self, snapshot: SnapshotData) -> Callable[[], None]:
        """Decode a saved world; the returned function takes it over. Raises ValueError when it is not one."""
        try:
            state = load(snapshot)
        except codec.CodecError as error:  # the log has checked that the bytes are those that were written
            raise ValueError(
                f"this manager cannot read its saved state: {NEWER_VERSION_HINT} ({error})"
            ) from None

        def install() -> None:
            before, self.state = self.state, state
            self._notify(before)

        return install

    def watch(self, watcher: Watcher) -> Callable[[], None]:
        """Call `watcher` after each change; returns what ends that."""
        self._watchers.append(watcher)
        return lambda: self._watchers.remove(watcher)

    async def wait_changed(self, since: int, *, timeout: float) -> ClusterState:
        """The world as soon as its version is above `since`, or as it is after `timeout` seconds."""
        try:
            async with asyncio.timeout(timeout):
                while self.state.version <= since:
                    await self._change_event.wait()
        except TimeoutError:
            return self.state
        return self.state

    def _notify(self, before: ClusterState) -> None:
        event, self._change_event = self._change_event, asyncio.Event()
        event.set()
        for watcher in tuple(self._watchers):
            watcher(before, self.state)
