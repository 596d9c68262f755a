"""A stack's snapshots as restore points, each with the commands that restore it."""

from collections.abc import Iterable, Iterator, Mapping, Set
from dataclasses import dataclass
from functools import cache, partial

from swarmpy.features.snapshots.plan import moments
from swarmpy.features.snapshots.plan.exclusion import excluded_names
from swarmpy.features.snapshots.plan.owners import Access
from swarmpy.features.snapshots.plan.schedule import settings_of
from swarmpy.features.stacks.plan.releases import coverage
from swarmpy.model.objects import Snapshot, VolumeSnapshot
from swarmpy.model.snapshots import REPLACED, Part, ResticSnapshot, stored_name
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.releases import history
from swarmpy.plan.volumes.saved import Key, data_of, last_good, restore_command, return_command
from swarmpy.state.cluster_state import ClusterState


def _command(state: ClusterState, key: Key, snapshot_id: str, holder: str) -> str:
    """Return the command that restores a volume, which is now on the node with the ID `holder`.

    The command has `--overwrite` only if that node is reachable, since nothing is overwritten on a lost node.
    """
    return restore_command(state, key, snapshot_id, overwrite=is_reachable(state.nodes.get(holder)))


def to_last_good(state: ClusterState, entries: Mapping[Key, VolumeSnapshot], key: Key) -> str:
    """Return the command that restores one copy of a volume from its last good snapshot, or "".

    An old copy gets no command, because a restore always goes to where the tasks have their data now.
    """
    record = state.volume_on(*key)
    if record is None:
        is_old = any(one.users for one in state.volumes_named(key[0]))
        entry = entries.get(key)
    else:
        is_old = bool(record.moved_to or (record.left_by and not record.users))
        entry = last_good(state, entries, record)
    if is_old or entry is None or not entry.taken_at:
        return ""
    return _command(state, (entry.name, entry.node_id), entry.snapshot_id, key[1])


def _lists_volumes(manifest: ResticSnapshot) -> bool:
    """Return whether a manifest's tags tell which volumes it stored. Otherwise they only count them."""
    return bool(manifest.parts) or "0" in manifest.values("volumes")


@dataclass(frozen=True, slots=True)
class Point:
    """How a stack returns to a snapshot. `release` is the number of the release that ran, if known."""

    commands: list[str]
    release: int | None = None
    is_whole: bool = False
    """Whether `commands` is a single command that restores the whole stack."""


class StackPoints:
    """The commands for the snapshots of one stack. `erased` has the short IDs of erased restic snapshots."""

    def __init__(
        self, state: ClusterState, stack: str, access: Access, erased: Set[str] = frozenset()
    ) -> None:
        self._state = state
        self._stack = stack
        self._access = access
        self._erased = erased
        self._services = history.service_names(state, stack)
        self._keys = list(data_of(state, self._services))
        self._names = {stored_name(name): name for name, _ in self._keys}
        self._coverage = cache(partial(coverage.of_stack, state, stack))

    def of(self, runs: Iterable[Snapshot], manifests: Mapping[str, ResticSnapshot]) -> dict[str, Point]:
        """Return by ID the runs that concern the stack's data, each with the commands that return to it.

        A run without any of that data is left out. One that has no manifest stays, so that its state shows
        why it has none.
        """
        own = (one for one in self._state.services if one.name in self._services)
        first = min((service.created_at for service in own), default=0)
        found = {}
        listed = [one for one in runs if not one.verify and not 0 < one.started_at < first]
        for run in listed:
            manifest = manifests.get(run.id)
            due = self._due(run)
            stored = dict(self._stored(run, manifest, due)) if manifest else {}
            if run.ended and run.local_keys:
                stored = {key: self._access.owns(key[0]) for key in run.local_keys if key in self._keys}
            release = self._release(run, manifest)
            if release and self._is_whole(run, frozenset(map(self._present, stored))):
                found[run.id] = Point([return_command(self._stack, run.id)], release, is_whole=True)
            elif stored or (due and not (manifest and _lists_volumes(manifest))):
                allowed = (key for key, is_allowed in stored.items() if is_allowed)
                commands = [_command(self._state, key, run.id, self._present(key)[1]) for key in allowed]
                found[run.id] = Point(commands, release)
        return found

    def _present(self, key: Key) -> Key:
        """Return the key of the volume with the node that has it now."""
        return key if key in self._keys else (key[0], dict(self._keys)[key[0]])

    def _due(self, run: Snapshot) -> list[Key]:
        """Return the stack's volumes that the run should have stored.

        Those are the volumes in its scope. Without a scope, they are all that existed then and are not
        excluded.
        """
        if run.scope:
            return [key for key in self._keys if any(key[0] == name for name, _ in run.scope.volumes)]
        state = self._state
        settings = settings_of(state)
        copies = (one for name, _ in self._keys for one in state.volumes_named(name))
        names = {one.name for one in copies if one.created_at <= run.started_at}
        names |= {one.path for one in state.bind_sources if one.created_at <= run.started_at}
        names -= excluded_names(state, names, settings.exclude if settings else ())
        return [key for key in self._keys if key[0] in names]

    def _stored(self, run: Snapshot, manifest: ResticSnapshot, due: list[Key]) -> Iterator[tuple[Key, bool]]:
        """Yield the stack's volumes that the run itself stored, each with whether the user may restore it.

        Each key has the node that the volume was on at that time.
        """
        if not _lists_volumes(manifest):
            if "complete" in manifest.tags and self._erased.isdisjoint(manifest.values("uses")):
                yield from ((key, self._access.allows_unrecorded(key[0], run.started_at)) for key in due)
            return
        for part in self.parts(run.id, manifest):
            yield (self._names[part.name], part.node_id), self._access.allows_part(part)

    def parts(self, run_id: str, manifest: ResticSnapshot) -> Iterator[Part]:
        """Yield the parts of the stack's volumes that the run itself stored.

        Erased parts are left out, and so are those of an old copy that a move or a restore replaced.
        """
        may_be_old = REPLACED in manifest.tags and not manifest.values("stack")
        for part in manifest.parts:
            key = self._names.get(part.name, ""), part.node_id
            is_own = (key in self._keys and not may_be_old) or (key[0] and part.in_use)
            if is_own and run_id.startswith(part.snapshot_id) and part.restic_id not in self._erased:
                yield part

    def _release(self, run: Snapshot, manifest: ResticSnapshot | None) -> int | None:
        """Return the release number in the manifest, or else the one that the stack's history gives for the
        time.
        """
        if manifest and (number := manifest.release_of(self._stack)):
            return number
        release = moments.release_at(self._state, self._stack, run.started_at, run.scope)
        return release.number if release else None

    def _is_whole(self, run: Snapshot, stored: frozenset[Key]) -> bool:
        """Return whether the user's return to the run would bring back all of the stack's data."""
        present = self._coverage(stored)
        if coverage.obstacle(self._state, present, stored, run.started_at):
            return False
        is_allowed = all(self._access.may_roll_back(self._stack, name) for name, _ in stored)
        return is_allowed and not all(present[key].stays for key in stored)
