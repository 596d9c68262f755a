"""Which stack a volume in a snapshot belonged to, and who may therefore list and restore it.

The name alone does not tell: `acme_prod_data` fits the stacks `acme` and `acme_prod`, and both may be gone by
now.
"""

from collections.abc import Iterable
from functools import cache, cached_property, partial

from msgspec.structs import replace

from swarmpy.model.errors import PermissionDenied
from swarmpy.model.grants import Grant
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import User, VolumeRestore, VolumeSnapshot
from swarmpy.model.snapshots import Manifest, Part, SavedVolume, is_path
from swarmpy.plan.access.commands import check_rolled_back, owns_data
from swarmpy.plan.access.ownership import Owner, fitting_stacks, known_stacks, stack_of
from swarmpy.plan.volumes.saved import volume_entries
from swarmpy.state.cluster_state import ClusterState

OTHERS_DATA = (
    "Only an admin can restore what another stack had under that name, or a volume of an earlier stack "
    "with your stack's name that yours does not mount"
)


class Owners:
    """Decides which stack owns each volume that a snapshot stores. "" means no stack, or an uncertain one."""

    def __init__(self, state: ClusterState) -> None:
        self._state = state
        self._owner = cache(partial(Owner, state))

    @cached_property
    def _remembered(self) -> set[str]:
        """The stacks that exist, or that a release or a volume's snapshot still names."""
        stacks = known_stacks(self._state) | {one.stack for one in self._state.releases}
        return stacks | {one.stack for one in volume_entries(self._state).values()}

    def _is_only_one(self, stack: str, name: str) -> bool:
        """Return whether `stack` is the only stack that the volume can belong to.

        That is so if the volume is newer than a deployer of the stack, and no known stack with a longer name
        fits it. Once a stack has a deployer, admission refuses other stacks whose names could be confused
        with its own.
        """
        created_at = min((one.created_at for one in self._state.volumes_named(name)), default=0)
        deployers = (one for one in self._state.users if one.role == "deployer" and stack in one.stacks)
        longer = (one for one in fitting_stacks(name) if len(one) > len(stack))
        return any(one.created_at <= created_at for one in deployers) and self._remembered.isdisjoint(longer)

    def of_volume(self, name: str, labels: dict[str, str]) -> str:
        """Return the stack whose deployers could read the volume now, unless its label says otherwise."""
        fitting = [self._owner(stack) for stack in fitting_stacks(name)]
        for kept_for in filter(None, (one.kept_for for one in self._state.volumes_named(name))):
            service = self._state.service_named(kept_for.service)
            if service is not None and self._owner(stack_of(service)).owns_volume(name):
                return stack_of(service)
        for owner in fitting:
            if owner.mounts_volume(name) and owner.owns_volume(name):
                return owner.stack
        stacks = {owner.stack for owner in fitting if owner.owns_volume(name)}
        if NAMESPACE_LABEL in labels:
            stacks &= {labels[NAMESPACE_LABEL]}
        if len(stacks) > 1:
            stacks = {stack for stack in stacks if self._is_only_one(stack, name)}
        return stacks.pop() if len(stacks) == 1 else ""


class Access:
    """Decides which snapshot data one user may list and restore. The user None is an admin."""

    def __init__(self, state: ClusterState, user: User | None) -> None:
        self._state = state
        self.user = user
        self._owners = {stack: Owner(state, stack) for stack in user.stacks} if user else {}
        self.owns = cache(partial(owns_data, state, user))
        """Returns whether the user may replace the volume with this name."""

    def allows(self, name: str, stack: str, taken_at: int) -> bool:
        """Return whether the user may have the data that a volume of `stack` had at a time (ns).

        A later stack with the same name may be another team's. It gets older data only for the volumes that
        still exist or that it mounts.
        """
        if self.user is None:
            return True
        if not self.owns(name):
            return False
        if any(owner.has_grant(Grant("volume", name)) for owner in self._owners.values()):
            return True
        if (owner := self._owners.get(stack)) is None:
            return False
        if self._state.volumes_named(name) or owner.mounts_volume(name):
            return True
        networks = (one for one in self._state.networks if stack_of(one) == stack)
        times = [one.created_at for one in owner.own_services] + [one.created_at for one in networks]
        return min(times, default=self.user.created_at) <= taken_at

    def allows_unrecorded(self, name: str, taken_at: int) -> bool:
        """Like `allows`, for a snapshot that records no stack: the volume must exist, and be older than the
        data.
        """
        if self.user is None:
            return True
        return self.owns(name) and any(one.created_at <= taken_at for one in self._state.volumes_named(name))

    def allows_part(self, part: Part) -> bool:
        """Like `allows`, for a part. A bind mount, whose stored name begins with `_`, is only for admins."""
        is_volume = not part.name.startswith("_")
        return self.user is None or (is_volume and self.allows(part.name, part.stack, part.taken_at))

    def allows_status(self, entry: VolumeSnapshot) -> bool:
        """Like `allows`, for the last good snapshot of a volume."""
        if not entry.snapshot_id:
            return self.allows_unrecorded(entry.name, entry.taken_at)
        return self.allows(entry.name, entry.stack, entry.taken_at)

    def allows_entry(self, entry: SavedVolume) -> bool:
        """Like `allows`, for an entry.

        A local copy is removed with its volume, so it is never another owner's.
        """
        if entry.copy:
            return self.user is None or self.owns(entry.name)
        return self.allows(entry.name, entry.stack or "", entry.taken_at)

    def may_roll_back(self, stack: str, name: str) -> bool:
        """Return whether the user's rollback of the stack may replace a volume or a bind source."""
        try:
            if self.user is not None:
                check_rolled_back(self._state, self.user, stack, name)
        except PermissionDenied:
            return False
        return True

    def lists_folder(self, name: str, taken_at: int) -> bool:
        """Return whether a deployer's stack may roll back a bind source, and already had it at `taken_at`
        (ns).
        """
        if not is_path(name) or not any(self.may_roll_back(stack, name) for stack in self._owners):
            return False
        return any(one.created_at <= taken_at for one in self._state.bind_sources_at(name) if one.users)

    def check(self, manifests: Iterable[Manifest], restores: Iterable[VolumeRestore]) -> None:
        """Raise PermissionDenied unless the entries that the restores read are allowed."""
        read = {(one.name, one.snapshot) for one in restores}
        for entry in (one for manifest in manifests for one in manifest.volumes):
            if (entry.name, entry.restic_id) in read and not self.allows_entry(entry):
                raise PermissionDenied(f"volume {entry.name} cannot go back. {OTHERS_DATA}")

    def narrowed(self, manifest: Manifest) -> Manifest:
        """Return the manifest with only the entries that are allowed."""
        return replace(manifest, volumes=tuple(filter(self.allows_entry, manifest.volumes)))
