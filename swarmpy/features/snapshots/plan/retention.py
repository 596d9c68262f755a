"""Which of a cluster's restic snapshots can go, once restic has said which manifests have expired."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from swarmpy.model.snapshots import CLUSTER, MANIFEST, PROBE, SHORT_ID_LENGTH, VOLUME, ResticSnapshot
from swarmpy.model.specs import SECOND
from swarmpy.state.cluster_state import ClusterState

PRUNE_INTERVAL = 23 * 3600 * SECOND
"""Pruning reads and rewrites much, so it runs about once a day."""
PROBE_LIFETIME = 3600 * SECOND


def removable(
    now: int, stored: Sequence[ResticSnapshot], expired: Collection[str], in_use: Collection[str] = ()
) -> list[str]:
    """Return the IDs to forget: expired manifests first, then what no other manifest lists.

    `stored` is the cluster's listing, oldest first, and `in_use` has the IDs that are being restored. A
    volume that no manifest lists keeps its newest restic snapshot, in case somebody removed the manifests.
    The newest manifest always stays, and so does the newest complete one.
    """
    manifests = [item for item in stored if MANIFEST in item.tags]
    newest = manifests[-1:] + [item for item in manifests if "complete" in item.tags][-1:]
    gone = [item for item in manifests if item.id in expired and item not in newest]
    kept = {key for item in manifests if item not in gone for key in item.values("uses")}
    kept |= {key[:SHORT_ID_LENGTH] for key in in_use}
    unlisted = [item for item in stored if item.id[:SHORT_ID_LENGTH] not in kept]
    listed = {name for item in stored if item.id[:SHORT_ID_LENGTH] in kept for name in item.values("volume")}
    last = {
        (name, *item.values("node")): item.id
        for item in unlisted
        for name in item.values("volume")
        if name not in listed
    }
    parts = [item for item in unlisted if {VOLUME, CLUSTER} & set(item.tags) and item.id not in last.values()]
    probes = [item for item in unlisted if PROBE in item.tags and item.time < now - PROBE_LIFETIME]
    return [item.id for item in (*gone, *parts, *probes)] if manifests else []


def missing_parts(stored: Sequence[ResticSnapshot]) -> list[str]:
    """Return a message for each manifest that lists a restic snapshot that is not there."""
    present = {item.id[:SHORT_ID_LENGTH] for item in stored}
    return [
        f"snapshot {''.join(item.values('snapshot'))} lacks the restic snapshots {', '.join(lacking)}"
        for item in stored
        if MANIFEST in item.tags and (lacking := [key for key in item.values("uses") if key not in present])
    ]


def is_prune_due(now: int, state: ClusterState) -> bool:
    """Return whether unused data should be removed now."""
    pruned = (item.ended_at for item in state.snapshots if item.retention == "pruned")
    return not any(now - PRUNE_INTERVAL < time <= now for time in pruned)
