"""The cluster's history setting and purges."""

from swarmpy.model.objects import HistoryPurge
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
