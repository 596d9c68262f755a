"""Waits for snapshots to be configured, so that a cluster without them never imports their driver."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from swarmpy.manager.store import Store
from swarmpy.model.commands import AnyCommand, Result
from swarmpy.ports import Clock, Entropy
from swarmpy.ports.images import BlobStore
from swarmpy.ports.restic import Restic
from swarmpy.streams.volume_copy import OpenStream


async def take_snapshots(
    store: Store, open_stream: OpenStream, submit: Callable[[AnyCommand], Awaitable[Result]],
    restic: Callable[[], Restic | None], blobs: BlobStore | None, clock: Clock, entropy: Entropy,
) -> None:  # fmt: skip
    """Wait for the first settings, then run the driver until cancelled."""
    changed = asyncio.Event()
    unwatch = store.watch(lambda old, new: changed.set() if old.cluster is not new.cluster else None)
    try:
        while store.state.cluster is None or store.state.cluster.snapshots is None:
            await changed.wait()
            changed.clear()
    finally:
        unwatch()
    if (program := restic()) is not None:
        from swarmpy.manager.snapshots.capture import Resources
        from swarmpy.manager.snapshots.driver import SnapshotDriver

        await SnapshotDriver(store, submit, Resources(open_stream, program, blobs, clock, entropy)).run()
