"""Finds the snapshots of a release that has no snapshot IDs on record, as before 0.10.0.

This cannot be a conversion of the cluster state, because only the repository knows all snapshots.
"""

from collections.abc import Iterable

from swarmpy.model.objects import Release
from swarmpy.model.snapshots import MANIFEST, ResticSnapshot
from swarmpy.plan.releases.data import MAX_LEAD
from swarmpy.state.cluster_state import ClusterState


def ids_before(state: ClusterState, release: Release, listing: Iterable[ResticSnapshot]) -> list[str]:
    """Return the IDs of the snapshots that were taken before the release, oldest first.

    If several have the same volume, the later one, such as a checkpoint's, has the better copy.
    """
    wanted = "replaced" if release.data else "release", release.stack, release.number
    stored = (one for one in listing if MANIFEST in one.tags)
    found = [(one.time, "".join(one.values("snapshot")), one.scope) for one in stored]
    found += [(run.copy, run.id, run.scope) for run in state.snapshots if run.local_keys]
    return [
        key
        for time, key, scope in sorted(found, key=lambda one: one[0])
        if scope and (scope.reason, scope.stack, scope.release) == wanted
        if time >= release.created_at - MAX_LEAD
    ]
