"""The leader's snapshot loops. Each waits for work first, so that an idle cluster never imports its code."""

from collections.abc import Callable

from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.plan.volumes.saved import is_restored
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.features.images.port import BlobStore
lazy from swarmpy.features.snapshots.leader.capture import Resources
lazy from swarmpy.features.snapshots.leader.driver import SnapshotDriver
lazy from swarmpy.features.snapshots.leader.keeper import StoreKeeper
lazy from swarmpy.features.snapshots.leader.restorer import VolumeRestorer
lazy from swarmpy.features.snapshots.leader.turns import Turns
lazy from swarmpy.features.snapshots.port.restic import Restic


def _has_work(state: ClusterState) -> bool:
    if state.cluster is None or (settings := state.cluster.snapshots) is None:
        return bool(state.snapshots)
    if state.volumes or state.bind_sources or state.snapshots or not settings.repository.is_built_in:
        return True
    mounts = (mount for service in state.services for mount in service.view.task_template.container.mounts)
    # A mount counts too, because its volume may never get a record.
    return any(mount.source and mount.may_be_data for mount in mounts)


def _concerns(old: ClusterState, new: ClusterState) -> bool:
    is_changed = old.cluster is not new.cluster or old.services is not new.services
    return is_changed or bool(new.volumes or new.bind_sources or new.snapshots)


async def take_snapshots(
    leader: LeaderContext, restic: Callable[[], Restic], blobs: BlobStore | None
) -> None:
    """Wait for the first data, request or configured repository, then run the driver until cancelled."""
    with leader.watch(_concerns) as watch:
        await watch.wait_until(_has_work)
    resources = Resources(
        leader.open_stream,
        restic().in_cluster(lambda: leader),
        blobs,
        leader.clock,
        leader.entropy,
        lambda: leader.state,
        leader.now,
        Turns(leader),
    )
    await SnapshotDriver(leader, resources).run()


async def restore_volumes(leader: LeaderContext, restic: Callable[[], Restic]) -> None:
    """Wait for the first restore, then run the restorer until cancelled."""
    with leader.watch(lambda _old, new: bool(new.restoring_volumes())) as watch:
        await watch.wait_until(lambda state: state.restoring_volumes())
    await VolumeRestorer(leader, lambda: restic().in_cluster(lambda: leader)).run()


async def keep_store(leader: LeaderContext) -> None:
    """Wait for the first files in the built-in repository, then look after them until cancelled."""
    with leader.watch(lambda old, new: old.snapshot_placements is not new.snapshot_placements) as watch:
        await watch.wait_until(lambda state: state.snapshot_placements or is_restored(state))
    await StoreKeeper(leader).run()
