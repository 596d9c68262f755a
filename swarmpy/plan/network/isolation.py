"""The setting that isolates the ingress network: only nodes open connections on it, and it has no names.

It is set with a label of the cluster spec. Admission copies it into the cluster object, because some clients
send a spec without its labels.
"""

from __future__ import annotations

from contextlib import suppress

from msgspec.structs import replace

from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels.ingress import ISOLATION_LABEL, parse_isolation
from swarmpy.model.objects import Cluster
from swarmpy.plan import levels
from swarmpy.state.cluster_state import ClusterState


def is_ingress_isolated(state: ClusterState) -> bool:
    """Return whether the isolation is on."""
    if state.cluster is None:
        return False
    with suppress(KeyError, ValueError):  # an older leader stores any label, and does not copy it
        return parse_isolation(state.cluster.view.labels[ISOLATION_LABEL])
    return state.cluster.ingress_isolation


def admit(state: ClusterState, cluster: Cluster) -> Cluster:
    """Return the new cluster object with its spec's setting in effect. Raises ClusterError."""
    if (text := cluster.view.labels.get(ISOLATION_LABEL)) is None:
        return cluster
    try:
        cluster = replace(cluster, ingress_isolation=parse_isolation(text))
    except ValueError as error:
        raise InvalidArgument(str(error)) from None
    if cluster.ingress_isolation and levels.require(state, [levels.INGRESS_ISOLATION]):
        return replace(cluster, feature_level=levels.INGRESS_ISOLATION.level)
    return cluster
