"""The Raft state machine: applies committed entries to the cluster state, snapshots it and notifies
watchers.
"""

import asyncio
from collections.abc import Callable

from swarmpy import __version__
from swarmpy.model import codec
from swarmpy.ports import SnapshotData, UnreadableEntryError
from swarmpy.state.changes import Batch, Change
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.serialization import load, save
lazy from swarmpy.migrations.state import Converted, advance, convert

NEWER_VERSION_HINT = f"it was written by a newer swarmpy than {__version__}; upgrade this node"

Watcher = Callable[[ClusterState, ClusterState], None]
"""Called synchronously with (old, new) after each accepted batch, in order."""


class Store:
    """`StateMachine` implementation over the immutable `ClusterState`."""

    def __init__(self) -> None:
        self._converted = convert(ClusterState())
        self._last_encoded: tuple[bytes, Batch] | None = None
        self._watchers: list[Watcher] = []
        self._change_event: asyncio.Event = asyncio.Event()

    @property
    def state(self) -> ClusterState:
        """The cluster state in today's format, whichever release wrote the log."""
        return self._converted.state

    @property
    def conversions(self) -> tuple[Change, ...]:
        """The changes that bring the state in the Raft log to today's format.

        `state` includes them already, but no leader has committed them yet. They are computed again here, so
        that they use the state's present time.
        """
        return convert(self._converted.stored).changes if self._converted.changes else ()

    def encode_entry(self, batch: Batch) -> bytes:
        """Encode a batch as a Raft entry.

        Raises CodecError if the result cannot be decoded, because such an entry would stall every manager
        once committed.
        """
        entry = codec.encode(batch)
        self._last_encoded = entry, codec.decode(Batch, entry)
        return entry

    def apply(self, index: int, entry: bytes) -> bool:
        """Apply a committed entry and return whether it was accepted.

        A rejected entry changes nothing on any replica. Raises UnreadableEntryError.
        """
        cached = self._last_encoded
        self._last_encoded = None
        try:
            batch = cached[1] if cached is not None and cached[0] == entry else codec.decode(Batch, entry)
        except codec.CodecError as error:
            raise UnreadableEntryError(
                f"this manager cannot read Raft entry {index}: {NEWER_VERSION_HINT} ({error})"
            ) from None
        converted, accepted = advance(self._converted, batch, index)
        if accepted:
            self._install(converted)
        return accepted

    def save(self) -> Callable[[], SnapshotData]:
        """Capture the current state and return a function that encodes it. The captured state is
        immutable.
        """
        state = self._converted.stored
        return lambda: save(state)

    def load(self, snapshot: SnapshotData) -> Callable[[], None]:
        """Decode a snapshot and return a function that installs it. Raises ValueError if it is unreadable."""
        try:
            state = load(snapshot)
        except codec.CodecError as error:  # not corruption: the log has already verified the bytes
            raise ValueError(
                f"this manager cannot read its snapshot: {NEWER_VERSION_HINT} ({error})"
            ) from None
        converted = convert(state)
        return lambda: self._install(converted)

    def watch(self, watcher: Watcher) -> Callable[[], None]:
        """Call `watcher` after each change. Return a function that unsubscribes it."""
        self._watchers.append(watcher)
        return lambda: self._watchers.remove(watcher)

    async def wait_changed(self, since: int, *, timeout: float) -> ClusterState:
        """Return the cluster state once its version exceeds `since`, or after `timeout` seconds."""
        try:
            async with asyncio.timeout(timeout):
                while self.state.version <= since:
                    await self._change_event.wait()
        except TimeoutError:
            return self.state
        return self.state

    def _install(self, converted: Converted) -> None:
        before = self.state
        self._converted = converted
        event = self._change_event
        self._change_event = asyncio.Event()
        event.set()
        for watcher in tuple(self._watchers):
            watcher(before, self.state)
