"""Waits for snapshots to be configured, so that a cluster without them never imports their driver."""

from __future__ import annotations

from collections.abc import Callable

from swarmpy.features.images.port import BlobStore
from swarmpy.features.snapshots.port.restic import Restic
from swarmpy.manager.leader_loop import LeaderContext


async def take_snapshots(
    leader: LeaderContext, restic: Callable[[], Restic | None], blobs: BlobStore | None
) -> None:
    """Wait for the first settings, then run the driver until cancelled."""
    with leader.watch(lambda old, new: old.cluster is not new.cluster) as watch:
        await watch.wait_until(lambda state: state.cluster and state.cluster.snapshots)
    if (program := restic()) is not None:
        from swarmpy.features.snapshots.leader.capture import Resources
        from swarmpy.features.snapshots.leader.driver import SnapshotDriver

        resources = Resources(leader.open_stream, program, blobs, leader.clock, leader.entropy)
        await SnapshotDriver(leader, resources).run()
