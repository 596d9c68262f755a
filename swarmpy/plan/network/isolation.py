"""The setting that isolates the ingress network: only nodes open connections on it, and it has no DNS
names.
"""

from swarmpy.state.cluster_state import ClusterState


def is_ingress_isolated(state: ClusterState) -> bool:
    """Return whether the isolation is on."""
    return bool(state.cluster and state.cluster.ingress_isolation)
