"""Searches the repositories for the data that a request to restore a volume names."""

from collections.abc import Sequence

from swarmpy.features.snapshots.api.volume_restores import find_own_manifest, own_listings, restic_errors
from swarmpy.features.snapshots.plan import choice
from swarmpy.features.snapshots.plan.choice import Wanted
from swarmpy.features.snapshots.plan.owners import OTHERS_DATA, Access
from swarmpy.features.snapshots.port.restic import Restic
from swarmpy.features.snapshots.streams.repository import manifests, read_manifest
from swarmpy.model.commands import RestoreVolumes
from swarmpy.model.errors import FailedPrecondition, NotFound
from swarmpy.model.ids import SHORT_ID_LENGTH
from swarmpy.model.objects import User
from swarmpy.model.snapshots import (
    REPLACED,
    Manifest,
    Part,
    SavedVolume,
    erased_ids,
    stored_name,
)
from swarmpy.plan.admission.cluster import require_cluster
from swarmpy.plan.releases import local_copies
from swarmpy.plan.volume_lifecycle import sources
from swarmpy.state.cluster_state import ClusterState


class Chooser:
    """Serves one request. `user` is None for an admin. All methods raise ClusterError."""

    def __init__(self, restic: Restic, state: ClusterState, user: User | None, wanted: Wanted) -> None:
        self._restic = restic
        self._state = state
        self._access = Access(state, user)
        self._wanted = wanted
        self._cluster_id = wanted.cluster or require_cluster(state).id

    async def manifest(self) -> Manifest:
        """Return the manifest that the request means, with only the entries that the user may restore."""
        at = self._wanted.at
        for run in self._state.snapshots:
            is_local = any(name == self._wanted.name for name, _ in run.local_keys)
            if is_local and isinstance(at, str) and run.id.startswith(at):
                return self._access.narrowed(local_copies.manifest_of(self._state, run))
        with restic_errors():
            try:
                found = await find_own_manifest(
                    self._restic, self._state, self._cluster_id, at, self._wanted.span, [self._wanted.name]
                )
            except NotFound:
                repeating = await self._repeating(at) if isinstance(at, str) else None
                if repeating is None:
                    raise
                found = repeating
        return self._access.narrowed(found)

    async def entry(self, state: ClusterState, manifest: Manifest, target: str) -> SavedVolume:
        """Return the manifest's entry for the volume.

        `target` is the ID of the node to restore it on, or "".
        """
        wanted = self._wanted
        try:
            entry = sources.choose_entry(state, manifest, wanted.name, source=wanted.source, target=target)
        except NotFound as error:
            parts = [one for one in await self._parts() if one.name == stored_name(wanted.name)]
            if not parts and self._access.user is not None:
                raise NotFound(f"{error.message}. {OTHERS_DATA}") from None
            if not parts:
                raise
            raise NotFound(
                f"snapshot {manifest.id[:SHORT_ID_LENGTH]} has no volume {wanted.name}. "
                f"{choice.nearest(state, wanted, manifest, parts)}"
            ) from error
        return entry

    async def check_exact(self, manifest: Manifest, commands: Sequence[RestoreVolumes]) -> None:
        """Refuse commands that would restore other data than the request names."""
        own = {(one.name, one.node_id) for one in manifest.volumes}
        targets = {(name, one.target or one.node_id) for one in commands for name in one.restores}
        is_in_place = targets <= own and any(name == self._wanted.name for name, _ in targets)
        for entry in manifest.volumes:
            if entry.copy and entry.name == self._wanted.name and not is_in_place:
                raise FailedPrecondition(local_copies.only_in_place(self._state, entry))
        restored = {restore.snapshot for command in commands for restore in command.restores.values()}
        for entry in (one for one in manifest.volumes if one.restic_id in restored):
            if choice.is_inexact(self._wanted, manifest, entry):
                parts = await self._parts(entry)
                raise choice.refusal(self._state, self._wanted, manifest, entry, parts)

    async def _repeating(self, key: str) -> Manifest | None:
        """Return the last manifest that repeats the volume's entry from the expired snapshot
        `key`, or None.
        """
        name = stored_name(self._wanted.name)
        for repository, listing in await own_listings(self._restic, self._state, self._cluster_id):
            for item in reversed(manifests(listing)):
                parts = (
                    one for one in item.parts if (one.name, one.snapshot_id) == (name, key[:SHORT_ID_LENGTH])
                )
                if any(map(self._access.allows_part, parts)):
                    manifest = await read_manifest(self._restic, repository, item.id, self._state)
                    return manifest.without(erased_ids(listing))
        return None

    async def _parts(self, *known: SavedVolume) -> list[Part]:
        """Return the parts that the user can restore.

        If a manifest's tags list no parts, only its entries in `known` are found.
        """
        found = set[Part]()
        for _, listing in await own_listings(self._restic, self._state, self._cluster_id):
            erased = erased_ids(listing)
            for item in (one for one in manifests(listing) if REPLACED not in one.tags):
                own = (one.part for one in known if one.snapshot_id in item.values("snapshot"))
                found.update(one for one in (*item.parts, *own) if one.restic_id not in erased)
        return sorted(filter(self._access.allows_part, found))
