"""Converts the cluster object."""

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.plan import levels
from swarmpy.plan.cluster import defaults
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

DEFAULTS_LEVEL = levels.VERSIONS.index("0.8.0")
"""Below this level, a cluster kept the defaults that it was created with, and had no built-in repository."""


def adopt_defaults(state: ClusterState) -> Iterator[Put]:
    """Raise the feature level of a cluster that skips releases to the previous release's level.

    A cluster from below `DEFAULTS_LEVEL` also gets the defaults and the built-in repository of a new cluster.
    """
    cluster = state.cluster
    if cluster is None or cluster.feature_level >= levels.PREVIOUS_LEVEL:
        return
    if cluster.feature_level < DEFAULTS_LEVEL:
        now = state.at + 1  # later than the creation of every task
        cluster = replace(defaults.with_built_in_repository(now, defaults.adopt(cluster)), upgraded_at=now)
    yield Put(replace(cluster, feature_level=levels.PREVIOUS_LEVEL), "releases were skipped")


def drop_unused_unlock_key(state: ClusterState) -> Iterator[Put]:
    """Delete the unlock key that 0.1.0 could store while autolock was off."""
    cluster = state.cluster
    if cluster is not None and cluster.unlock_key and not cluster.view.encryption_config.auto_lock_managers:
        yield Put(replace(cluster, unlock_key=""), "autolock is off")


def require_gateway(state: ClusterState) -> Iterator[Put]:
    """Mark the snapshot settings as using the gateway, as all snapshot settings now do.

    Settings from 0.3.0 lack the mark. Without it, a leader of 0.9.0 may send the credentials to workers.
    """
    cluster = state.cluster
    if cluster is not None and cluster.snapshots is not None and cluster.snapshots.legacy_nodes is None:
        marked = replace(cluster.snapshots, legacy_nodes=())
        yield Put(replace(cluster, snapshots=marked), "snapshots use the gateway")
