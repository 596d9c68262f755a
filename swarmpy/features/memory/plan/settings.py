"""Admission of the setting that turns the memory guard on.

It is a label of the cluster spec. Admission copies it into the cluster object, because some clients send a
spec without its labels.
"""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.model.commands import AnyCommand, UpdateCluster
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels.memory import GUARD_LABEL, OFF, ON
from swarmpy.model.objects import Cluster
from swarmpy.plan import levels
from swarmpy.plan.declaration import Admitted
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState


def with_label_applied(cluster: Cluster) -> Cluster:
    """Return the cluster with the setting of its spec in effect, if it has one. Raises InvalidArgument."""
    text = cluster.view.labels.get(GUARD_LABEL)
    if text is None:
        return cluster
    if text not in (ON, OFF):
        raise InvalidArgument(f"invalid {GUARD_LABEL} {text[:40]!r}: use {ON} or {OFF}")
    return replace(cluster, memory_guard=text == ON)


def amend(_now: int, state: ClusterState, command: AnyCommand, admitted: Admitted) -> Admitted:
    """Apply the label of an updated cluster. Raises ClusterError."""
    if not isinstance(command, UpdateCluster):
        return admitted
    changes, result = admitted
    return [_amended(state, change) for change in changes], result


def _amended(state: ClusterState, change: Change) -> Change:
    match change:
        case Put(Cluster() as cluster, cause):
            updated = with_label_applied(cluster)
            if updated.memory_guard and levels.require(state, [levels.MEMORY_GUARD]):
                updated = replace(updated, feature_level=levels.MEMORY_GUARD.level)
            return Put(updated, cause)
    return change
