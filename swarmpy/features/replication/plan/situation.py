"""The input and the result of the leader's rules for one replicated volume."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.model import ids
from swarmpy.model.objects import Node, Replica, ReplicatedVolume, ReplicationStep
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.replicas import CopyReport, NodeReport
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.state.changes import Change
from swarmpy.state.cluster_state import ClusterState

RETRY_INTERVAL = 30 * SECOND
"""How long (ns) after a failure tasks are stopped again, or a node that failed is asked for another copy."""
MAX_REMEMBERED_FAILURES = 10


@dataclass(frozen=True, slots=True)
class Decision:
    """The volume in its next epoch, and the changes that must be committed with it."""

    volume: ReplicatedVolume
    cause: str
    changes: tuple[Change, ...] = ()


@dataclass(frozen=True, slots=True)
class Situation:
    """A volume at cluster time `now` (ns), with the nodes' reports by node ID. `seed` is random."""

    now: int
    state: ClusterState
    volume: ReplicatedVolume
    reports: Mapping[str, NodeReport]
    seed: str

    @property
    def primary(self) -> Replica:
        """The primary of a volume that has copies."""
        return self.volume.copies[0]

    @property
    def may_retry(self) -> bool:
        """Whether the last failure is long enough ago."""
        return not self.volume.failed_at or self.now >= self.volume.failed_at + RETRY_INTERVAL

    def node(self, replica: Replica | None) -> Node | None:
        """Return the copy's node, unless that is down or was removed."""
        node = self.state.nodes.get(replica.node_id) if replica else None
        return node if is_reachable(node) else None

    def last_report(self, replica: Replica | None) -> CopyReport | None:
        """Return what the copy's node last said about it, in any epoch."""
        if replica is None or self.node(replica) is None or replica.node_id not in self.reports:
            return None
        return next((item for item in self.reports[replica.node_id].copies if item.id == replica.id), None)

    def report(self, replica: Replica | None) -> CopyReport | None:
        """Return the copy's report if it is of this epoch. An earlier one may predate a decision."""
        report = self.last_report(replica)
        return report if report is not None and report.epoch == self.volume.epoch else None

    def new_secret(self) -> str:
        """Return a secret that no copy has had."""
        return ids.derive_id(self.seed, "secret", self.volume.id, self.volume.epoch)

    def at_step(self, step: ReplicationStep) -> ReplicatedVolume:
        """Return the volume at the beginning of a step."""
        return replace(self.volume, step=step, since=self.now)

    def failed(self, volume: ReplicatedVolume, error: str, node_id: str = "") -> ReplicatedVolume:
        """Return `volume` with a failure, which is that of a node to make a copy if `node_id` is set."""
        failed_on = (*volume.failed_on, node_id)[-MAX_REMEMBERED_FAILURES:] if node_id else volume.failed_on
        return replace(volume, error=error, failed_at=self.now, failed_on=failed_on)


Rule = Callable[[Situation], Decision | None]
