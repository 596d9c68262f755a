"""Reads the manifests from which `moments.choose` picks a stack's data."""

from swarmpy.features.snapshots.api.volume_restores import find_own_manifest, restic_errors
from swarmpy.features.snapshots.plan import moments
from swarmpy.features.snapshots.port.restic import Restic
from swarmpy.model.errors import NotFound
from swarmpy.model.snapshots import Manifest
from swarmpy.plan.admission.cluster import require_cluster
from swarmpy.plan.volumes.saved import short_time
from swarmpy.state.cluster_state import ClusterState


class Finder:
    """Serves one request. `at` and `span` are as for `find_manifest`. All methods raise ClusterError.

    It checks no permission: see `Access`.
    """

    def __init__(self, restic: Restic, state: ClusterState, at: int | str | None, span: int = 1) -> None:
        self._restic = restic
        self._state = state
        self._at = at
        self._span = span
        self._manifests: dict[int | str | None, Manifest] = {}

    async def stack(self, stack: str) -> moments.Moment:
        """Return the stack as it was. It has at least one volume."""
        latest = await self.latest()
        entries = moments.of_stack(self._state, stack, latest)
        if not entries:
            raise NotFound(
                f"the snapshot of {short_time(latest.started_at or latest.taken_at)} has no data of stack "
                f"{stack}: choose another in 'swarmpy snapshot ls --stack {stack}'"
            )
        return moments.choose(self._state, stack, latest, await self.earlier(entries))

    async def latest(self) -> Manifest:
        """Return the last manifest up to the time, or the one with the ID."""
        return await self._read(self._at)

    async def earlier(self, entries: moments.Entries) -> Manifest | None:
        """Return the manifest that may have these volumes as of one instant. An ID leaves no choice."""
        key = "" if isinstance(self._at, str) else moments.earlier_snapshot(entries)
        try:
            return await self._read(key) if key else None
        except NotFound:  # it has expired
            return None

    async def _read(self, at: int | str | None) -> Manifest:
        if at not in self._manifests:
            cluster_id = require_cluster(self._state).id
            with restic_errors():
                found = await find_own_manifest(self._restic, self._state, cluster_id, at, self._span)
            if found.cluster_id != cluster_id:
                raise NotFound(f"snapshot {at} is of another cluster: see 'swarmpy snapshot ls'")
            self._manifests[at] = found
        return self._manifests[at]
