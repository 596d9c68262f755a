"""The commands that return data to a snapshot, for clients to show."""

from collections.abc import Iterable, Iterator, Mapping, Set

from swarmpy.features.snapshots.plan.exclusion import excluded_names
from swarmpy.features.snapshots.plan.owners import Access
from swarmpy.features.snapshots.plan.schedule import settings_of
from swarmpy.model.objects import Snapshot, VolumeSnapshot
from swarmpy.model.snapshots import ResticSnapshot, stored_name
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.releases import data, history
from swarmpy.plan.volumes.saved import Key, data_of, last_good, restore_command
from swarmpy.state.cluster_state import ClusterState


def _command(state: ClusterState, key: Key, snapshot_id: str, holder: str) -> str:
    """`holder` is the ID of the node that has the volume now. On a lost one, nothing is overwritten."""
    return restore_command(state, key, snapshot_id, overwrite=is_reachable(state.nodes.get(holder)))


def to_last_good(state: ClusterState, entries: Mapping[Key, VolumeSnapshot], key: Key) -> str:
    """Return the command that takes one copy of a volume back to its last good snapshot, or "".

    A restore goes to where the tasks have their data now, so no command returns an old copy.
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


class StackWays:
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

    def of(self, runs: Iterable[Snapshot], manifests: Mapping[str, ResticSnapshot]) -> dict[str, list[str]]:
        """Return by ID the runs that concern the stack's data, each with the commands that return to it."""
        own = (one for one in self._state.services if one.name in self._services)
        first = min((service.created_at for service in own), default=0)
        found = {}
        for run in (one for one in runs if not one.verify and not 0 < one.started_at < first):
            manifest = manifests.get(run.id)
            due = self._due(run)
            stored = list(self._stored(run, manifest, due)) if manifest else []
            if stored or due:
                found[run.id] = self._commands(run, stored, due)
        return found

    def _due(self, run: Snapshot) -> list[Key]:
        """Return the stack's volumes that the run was to store: those of its scope, or else the older."""
        if run.scope:
            return [key for key in self._keys if any(key[0] == name for name, _ in run.scope.volumes)]
        state = self._state
        settings = settings_of(state)
        copies = (one for name, _ in self._keys for one in state.volumes_named(name))
        names = {one.name for one in copies if one.created_at <= run.started_at}
        names |= {one.path for one in state.bind_sources if one.created_at <= run.started_at}
        names -= excluded_names(state, names, settings.exclude if settings else ())
        return [key for key in self._keys if key[0] in names]

    def _stored(self, run: Snapshot, manifest: ResticSnapshot, due: list[Key]) -> Iterator[Key]:
        """Yield the stack's volumes that the run itself stored, each with the node that had it then."""
        if not manifest.parts:  # before 0.9.0
            if "complete" in manifest.tags and self._erased.isdisjoint(manifest.values("uses")):
                yield from (key for key in due if self._access.allows_unrecorded(key[0], run.started_at))
            return
        for part in filter(self._access.allows_part, manifest.parts):
            key = self._names.get(part.name, ""), part.node_id
            is_own = key in self._keys or (key[0] and part.in_use)
            if is_own and run.id.startswith(part.snapshot_id) and part.restic_id not in self._erased:
                yield key

    def _commands(self, run: Snapshot, stored: list[Key], due: list[Key]) -> list[str]:
        is_whole = run.state == "complete" and {name for name, _ in stored} >= {name for name, _ in due}
        if is_whole and (rollback := self._rollback(run)):
            return [rollback]
        holders = dict(self._keys)
        return [
            _command(self._state, key, run.id, key[1] if key in self._keys else holders[key[0]])
            for key in stored
        ]

    def _rollback(self, run: Snapshot) -> str:
        """Data from just before a release goes back together with the code that ran on it."""
        scope = run.scope
        for release in history.releases_of(self._state, self._stack):
            reason = "replaced" if release.data else "release"
            if scope and (scope.reason, scope.stack, scope.release) == (reason, self._stack, release.number):
                return (
                    data.undo_command(self._state, release)
                    if data.may_change_data(self._state, release)
                    else ""
                )
        return ""
