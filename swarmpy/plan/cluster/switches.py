"""Cluster settings that are on or off.

Each is a label of the cluster spec. Admission copies it into the cluster object, because some clients send a
spec without its labels.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.model.commands import AnyCommand, UpdateCluster
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels.health import GRACE_LABEL
from swarmpy.model.objects import Cluster
from swarmpy.plan import levels
from swarmpy.plan.declaration import Admitted
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState


@dataclass(frozen=True, slots=True)
class Switch:
    """A setting that is on in a new cluster, and off in one that was created before its `feature`."""

    label: str
    feature: levels.FeatureGate
    store: Callable[[Cluster, bool], Cluster]

    def for_new_cluster(self, cluster: Cluster) -> Cluster:
        """Turn it on, unless the spec says otherwise. Raises InvalidArgument."""
        return self.store(cluster, self._is_on(cluster))

    def amend(self, _now: int, state: ClusterState, command: AnyCommand, admitted: Admitted) -> Admitted:
        """Apply the label of an updated cluster. Raises ClusterError."""
        if not isinstance(command, UpdateCluster):
            return admitted
        changes, result = admitted
        return [self._amended(state, change) for change in changes], result

    def _is_on(self, cluster: Cluster) -> bool:
        text = cluster.view.labels.get(self.label, "on")
        if text not in ("on", "off"):
            raise InvalidArgument(f"invalid {self.label} {text[:40]!r}: use on or off")
        return text == "on"

    def _amended(self, state: ClusterState, change: Change) -> Change:
        match change:
            case Put(Cluster() as cluster, cause) if self.label in cluster.view.labels:
                is_on = self._is_on(cluster)
                if is_on and levels.require(state, [self.feature]):
                    cluster = replace(cluster, feature_level=max(cluster.feature_level, self.feature.level))
                return Put(self.store(cluster, is_on), cause)
        return change


HEALTH_GRACE = Switch(GRACE_LABEL, levels.HEALTH_GRACE, lambda cluster, on: replace(cluster, health_grace=on))
