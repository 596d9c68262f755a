"""Reads the manifests from which a stack's data and release are taken."""

import dataclasses
from collections.abc import Collection, Sequence
from contextlib import suppress

from msgspec.structs import replace

from swarmpy.features.snapshots.api.volume_restores import find_own_manifest, own_listings, restic_errors
from swarmpy.features.snapshots.plan import choice, moments
from swarmpy.features.snapshots.plan.owners import Access
from swarmpy.features.snapshots.port.restic import Restic
from swarmpy.features.snapshots.streams.repository import manifests
from swarmpy.model.errors import NotFound
from swarmpy.model.ids import SHORT_ID_LENGTH
from swarmpy.model.objects import User
from swarmpy.model.snapshots import REPLACED, Manifest, Part, erased_ids, stored_name
from swarmpy.model.specs import SECOND
from swarmpy.plan.admission.cluster import require_cluster
from swarmpy.plan.releases import history, local_copies
from swarmpy.plan.volumes.saved import data_of, rest_id
from swarmpy.state.cluster_state import ClusterState


class Finder:
    """Serves one request. `at` and `span` are as for `find_manifest`. All methods raise ClusterError.

    It checks no permission: see `Access`. Its advice names only snapshots that `user` may restore.
    """

    def __init__(
        self,
        restic: Restic,
        state: ClusterState,
        at: int | str | None,
        span: int = 1,
        user: User | None = None,
    ) -> None:
        self._restic = restic
        self._state = state
        self._at = at
        self._span = span
        self._access = Access(state, user)
        self._manifests: dict[int | str | None, Manifest] = {}

    async def stack(self, stack: str) -> moments.Moment:
        """Return the stack as the repository has it. It has at least one volume."""
        state = self._state
        names = {name for name, _ in data_of(state, history.service_names(state, stack))}
        manifest = await self.latest(names)
        if not (newest := moments.of_stack(state, stack, manifest)):
            raise await self.refusal(manifest, names, f"data of stack {stack}")
        earlier = await self.earlier(newest)
        entries = moments.together(newest, moments.of_stack(state, stack, earlier) if earlier else {})
        if (key := moments.snapshot_of(entries)) not in ("", manifest.id):
            # The snapshot may have expired, while a later manifest repeats its entries.
            with suppress(NotFound):
                manifest = await self._read(key)
        return await self._advised(moments.at(state, stack, manifest, entries, newest), names)

    async def snapshots(self, stack: str, keys: Sequence[str]) -> moments.Moment:
        """Return the stack as of the snapshot `keys[0]`, which may still be only in local copies.

        Any further IDs in `keys` are other parts of the same snapshot.
        """
        state = self._state
        names = {name for name, _ in data_of(state, history.service_names(state, stack))}
        first, *others = [part for key in keys for part in await self._parts(key)]
        found = {(one.name, one.node_id): one for part in (first, *others) for one in part.own_volumes}
        manifest = replace(first, volumes=tuple(replace(one, snapshot_id=first.id) for one in found.values()))
        if not (entries := moments.of_stack(state, stack, manifest)):
            raise await self.refusal(manifest, names, f"data of stack {stack}")
        return await self._advised(moments.at(state, stack, manifest, entries, entries), names)

    async def _parts(self, key: str) -> list[Manifest]:
        """Return a snapshot's manifest, and the manifests of its copies that were stored later.

        `uploads.split` puts those copies into snapshots of their own.
        """
        for run in self._state.snapshots:
            if run.local_keys and run.id.startswith(key):
                return [local_copies.manifest_of(self._state, run)]
        parts = [await self._read(key)]
        if parts[0].errors and parts[0].scope:
            with suppress(NotFound):
                parts += await self._parts(rest_id(parts[0].id))
        return parts

    async def _advised(self, moment: moments.Moment, names: set[str]) -> moments.Moment:
        if names <= {name for name, _ in moment.entries} or any(one.copy for one in moment.manifest.volumes):
            return moment
        return dataclasses.replace(moment, advice=await self._nearest(moment.manifest, names))

    async def latest(self, names: Collection[str] = ()) -> Manifest:
        """Return the last manifest up to the requested time, for a request for the volumes `names`.

        If the request gives an ID, or the exact second that listings show, the manifest has only the volumes
        that this snapshot stored itself.
        """
        at = self._at
        found = await self._read(at, names)
        own = found.own_volumes
        is_exact = isinstance(at, str)
        if isinstance(at, int) and self._span == 1 and any(one.name in names for one in own):
            is_exact = any(one.taken_at // SECOND == at // SECOND for one in own)
        return replace(found, volumes=own) if is_exact else found

    async def earlier(self, entries: moments.Entries) -> Manifest | None:
        """Return the earlier manifest that may have all these volumes as of one instant, or None."""
        key = moments.earlier_snapshot(entries)
        try:
            return await self._read(key) if key else None
        except NotFound:  # it has expired
            return None

    async def refusal(self, manifest: Manifest, names: Collection[str], subject: str) -> NotFound:
        """Return the error for a manifest that lacks the volumes `names`, which `subject` describes."""
        advice = await self._nearest(manifest, names)
        return NotFound(f"snapshot {manifest.id[:SHORT_ID_LENGTH]} has no {subject}. {advice}")

    async def _nearest(self, manifest: Manifest, names: Collection[str]) -> str:
        wanted = set(map(stored_name, names))
        found: list[list[Part]] = []
        for _, listing in await own_listings(self._restic, self._state, manifest.cluster_id):
            erased = erased_ids(listing)
            for item in manifests(listing):
                if REPLACED not in item.tags and manifest.id not in item.values("snapshot"):
                    parts = (
                        one for one in item.own_parts if one.name in wanted and one.restic_id not in erased
                    )
                    found.append(list(filter(self._access.allows_part, parts)))
        return choice.nearest_ids(found, manifest.time)

    async def _read(self, at: int | str | None, names: Collection[str] = ()) -> Manifest:
        if at not in self._manifests:
            cluster_id = require_cluster(self._state).id
            with restic_errors():
                found = await find_own_manifest(self._restic, self._state, cluster_id, at, self._span, names)
            if found.cluster_id != cluster_id:
                raise NotFound(f"snapshot {at} is of another cluster: see 'swarmpy snapshot ls'")
            self._manifests[at] = found
        return self._manifests[at]
