"""Finds the snapshots of a release that has none on record, as before 0.10.0.

Only the repository knows them all, so no conversion of the cluster state can store their IDs.
"""

from collections.abc import Iterable

from swarmpy.model.objects import Release
from swarmpy.model.snapshots import MANIFEST, ResticSnapshot
from swarmpy.plan.releases.data import MAX_LEAD
from swarmpy.state.cluster_state import ClusterState


def ids_before(state: ClusterState, release: Release, listing: Iterable[ResticSnapshot]) -> list[str]:
    """Return the IDs, oldest first. A later one, such as a checkpoint's, has a volume's better copy."""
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
