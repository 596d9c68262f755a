"""The cluster's history setting.

It is set with a label of the cluster spec. Admission copies it into the cluster object, because some clients
send a spec without its labels, which must not turn anything on or off.
"""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels import history as label
from swarmpy.model.objects import Cluster, HistoryPurge
from swarmpy.state.cluster_state import ClusterState


def limit(state: ClusterState) -> int:
    """Return the bytes of logs that each node may keep, or 0 if the history is off."""
    return state.cluster.history_bytes if state.cluster else 0


def enabled(state: ClusterState) -> bool:
    """Return whether the cluster records its history."""
    return limit(state) > 0


def purges(state: ClusterState) -> tuple[HistoryPurge, ...]:
    """Return what admins have purged. A user's view of the state has none of it."""
    return state.cluster.history_purges if state.cluster else ()


def with_label_applied(cluster: Cluster) -> Cluster:
    """Return the cluster with the setting of its spec in effect, if it has one. Raises InvalidArgument."""
    text = cluster.view.labels.get(label.CLUSTER_LABEL)
    if text is None:
        return cluster
    try:
        return replace(cluster, history_bytes=label.parse_limit(text))
    except ValueError as error:
        raise InvalidArgument(str(error)) from None
