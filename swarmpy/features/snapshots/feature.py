"""Connects snapshots, and restores from them, to a node."""

from collections.abc import Callable, Sequence
from functools import partial

from swarmpy.node.feature import Feature
lazy from swarmpy.agent.parts import AgentContext, AgentPart
lazy from swarmpy.api.context import ApiContext
lazy from swarmpy.api.router import Handlers
lazy from swarmpy.features.images.port import BlobStore
lazy from swarmpy.features.snapshots.agent.handlers import SnapshotHandlers
lazy from swarmpy.features.snapshots.api.handlers import SnapshotsApi
lazy from swarmpy.features.snapshots.api.renewal import RenewalApi
lazy from swarmpy.features.snapshots.api.restores import RestoresApi
lazy from swarmpy.features.snapshots.api.volume_field import SNAPSHOT
lazy from swarmpy.features.snapshots.leader.part import SnapshotsPart
lazy from swarmpy.features.snapshots.leader.watch import keep_store, restore_volumes, take_snapshots
lazy from swarmpy.features.snapshots.plan import (
    admission,
    metrics,
    notes,
    problems,
    restore_admission,
    restore_problems,
    risks,
    store_problems,
)
lazy from swarmpy.features.snapshots.port.live_volumes import LiveVolumes
lazy from swarmpy.features.snapshots.port.restic import Restic
lazy from swarmpy.features.snapshots.port.store import StoredFiles
lazy from swarmpy.manager.leader_loop import LeaderLoop
lazy from swarmpy.manager.parts import ManagerContext, ManagerPart
lazy from swarmpy.plan.rules import Rules


class Snapshots(Feature):
    """`restic`, `live_volumes` and `files` are called only when their port is needed, which imports it.

    `blobs` has the pushed images, which snapshots include. It is None on a node that stores none.
    """

    def __init__(
        self,
        restic: Callable[[], Restic],
        live_volumes: Callable[[], LiveVolumes],
        blobs: BlobStore | None,
        files: Callable[[], StoredFiles],
    ) -> None:
        self._files = files
        self._restic = restic
        self._live_volumes = live_volumes
        self._blobs = blobs

    @staticmethod
    def rules() -> Rules:
        """Return the commands on snapshots and restores, and what is reported about them."""
        return Rules(
            commands=(*admission.COMMANDS, *restore_admission.COMMANDS),
            problems=(
                problems.snapshot_problems,
                problems.lost_copies,
                risks.unprotected_volumes,
                restore_problems.restore_problems,
                store_problems.erased,
                store_problems.lost_ways_back,
            ),
            notes=(notes.snapshot_notes,),
            gauges=(metrics.snapshot_gauges,),
            risks=(
                risks.unsaved_volumes,
                store_problems.store_risks,
            ),
            volume_fields=(SNAPSHOT,),
        )

    def manager_part(self, manager: ManagerContext) -> ManagerPart:
        """Return the leader's loops that restore volumes and take snapshots."""
        return SnapshotsPart(
            manager,
            LeaderLoop("volume-restorer", partial(restore_volumes, restic=self._restic)),
            LeaderLoop("snapshot-store", keep_store),
            LeaderLoop("snapshots", partial(take_snapshots, restic=self._restic, blobs=self._blobs)),
        )

    def agent_part(self, agent: AgentContext) -> AgentPart:
        """Return the part that saves and restores this node's volumes."""
        return SnapshotHandlers(agent, self._live_volumes, self._restic, self._files)

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers for snapshots and restores."""

        def restic() -> Restic:
            return self._restic().in_cluster(api.unfiltered_control)

        return [
            SnapshotsApi(api, restic),
            RestoresApi(api, restic, self._blobs, self._files),
            RenewalApi(api),
        ]
