"""The leader's loops, and the context through which they read the cluster state and wait for changes."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from typing import Self

from swarmpy.manager.store import Store
from swarmpy.model.audit import Caller
from swarmpy.model.commands import AnyCommand, Result
from swarmpy.ports import Clock, Entropy
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import OpenStream

IDLE_TIMEOUT = 3600.0
"""Seconds after which `LeaderContext.wait_until` tests its condition although nothing has changed."""

Concerns = Callable[[ClusterState, ClusterState], bool]
"""Whether the change from one state to the next matters to a loop. It runs for every Raft entry."""


class Watch:
    """Reads the state, and waits for a change that `concerns` selects. Use it in a `with` block.

    A change after `read` ends the next `wait`, even if it comes before that is called, so none is missed.
    """

    def __init__(self, store: Store, concerns: Concerns) -> None:
        self._store = store
        self._concerns = concerns
        self._changed = asyncio.Event()

    def __enter__(self) -> Self:
        self._unwatch = self._store.watch(self._on_change)
        return self

    def __exit__(self, *_error: object) -> None:
        self._unwatch()

    def _on_change(self, old: ClusterState, new: ClusterState) -> None:
        if self._concerns(old, new):
            self.wake()

    def read(self) -> ClusterState:
        """Return the current state, and forget the changes that led to it."""
        self._changed.clear()
        return self._store.state

    def wake(self) -> None:
        """End the wait as a change would, for example because one of the loop's jobs has ended."""
        self._changed.set()

    async def wait(self, timeout: float | None = None) -> None:
        """Wait until there has been a change since the last `read`, or for `timeout` seconds."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await self._changed.wait()

    async def wait_until(self, condition: Callable[[ClusterState], object]) -> None:
        """Wait until `condition` holds. It is tested now, and after each selected change."""
        while not condition(self.read()):
            await self.wait()


@dataclass(frozen=True, slots=True)
class LeaderContext:
    """What a loop works with. Implements `kept_data.Control`."""

    _store: Store
    _submit: Callable[..., Awaitable[Result]]
    open_stream: OpenStream
    now: Callable[[], int]
    """The cluster time, in ns. `clock` has the wall clock."""
    clock: Clock
    entropy: Entropy

    @property
    def state(self) -> ClusterState:
        """The current cluster state."""
        return self._store.state

    def watch(self, concerns: Concerns) -> Watch:
        """Return a watch for the changes that concern a loop."""
        return Watch(self._store, concerns)

    async def wait_until[T](self, find: Callable[[ClusterState], T]) -> T:
        """Return the first true result of `find`. It is called after any change, so it must be cheap."""
        while True:
            state = self.state
            if found := find(state):
                return found
            await self.wait_changed(state.version, timeout=IDLE_TIMEOUT)

    async def wait_changed(self, since: int, *, timeout: float) -> ClusterState:
        """Return the state once its version exceeds `since`, or after `timeout` seconds."""
        return await self._store.wait_changed(since, timeout=timeout)

    async def submit(self, command: AnyCommand) -> Result:
        """Commit a command in this term: nothing is forwarded to a later leader."""
        return await self._submit(command)

    async def submit_for(self, caller: Caller, command: AnyCommand) -> Result:
        """Like `submit`, with the permissions of the caller's user."""
        return await self._submit(command, caller)

    async def read_state(self) -> ClusterState:
        """Return `state`, for code that also runs on followers, where a read has to wait."""
        return self.state


@dataclass(frozen=True, slots=True)
class LeaderLoop:
    """Work that starts with each term and is cancelled at its end. If one loop fails, all start again."""

    name: str
    run: Callable[[LeaderContext], Coroutine[None, None, None]]
