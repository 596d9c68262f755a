"""A stack as it was at some time: its data of one instant, and the release that ran on that.

A manifest has the latest entry of each volume, and those may be of different snapshots. The snapshot that
stored the oldest of them has usually stored the others too (`schedule.recent`), and is then preferred.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.features.stacks.plan.releases import held, variables
from swarmpy.model.objects import Release, SnapshotScope
from swarmpy.model.snapshots import Manifest, SavedRelease, SavedVolume, is_path
from swarmpy.plan.problem_types import DAY, HOUR
from swarmpy.plan.releases import history
from swarmpy.plan.releases.data import MAX_LEAD
from swarmpy.plan.volume_lifecycle import sources
from swarmpy.plan.volumes import kept
from swarmpy.plan.volumes.saved import Key, data_of, short_time
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

MAX_STEP_BACK = DAY + HOUR
"""The most by which a stack's entries may differ in age for an earlier snapshot to be preferred.

No volume is left out of the schedule for longer. A still older entry is of a volume that keeps failing, which
must not make the other volumes lose their newer data.
"""

type Entries = Mapping[Key, SavedVolume]
"""Manifest entries, by the volume's name and the ID of the node that has the volume now, or had it last."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Moment:
    """A stack's data and release at one point in time, as `at` returns them."""

    entries: Entries
    manifest: Manifest
    """The manifest, reduced to `entries`."""
    notes: tuple[str, ...]
    """What the user must know of the entries' times."""
    saved: SavedRelease | None
    """The release that ran. None if the stack had none, or if it has expired and the snapshot lacks it."""
    advice: str = ""
    """If some of the stack's volumes are missing, a sentence that names the nearest snapshots with them."""

    @property
    def taken_at(self) -> int:
        """The time of its newest data (wall-clock ns)."""
        return max((entry.taken_at for entry in self.entries.values()), default=0)

    @property
    def id(self) -> str:
        """The ID of the snapshot that stored all entries, or "" if they are of several."""
        return snapshot_of(self.entries)

    def with_release(self, state: ClusterState) -> tuple[ClusterState, Release | None]:
        """Return the release, and a state that has it and its specs even if it has expired."""
        if self.saved is None:
            return state, None
        if known := state.releases.get(self.saved.release.id):
            return state, known
        lacking = (one for one in self.saved.specs if one.id not in state.release_specs)
        return state.with_unstamped([*map(Put, lacking), Put(self.saved.release)]), self.saved.release


def snapshot_of(entries: Entries) -> str:
    """Return the ID of the snapshot that stored all the entries, or "" if there is no such one."""
    keys = {entry.snapshot_id for entry in entries.values()}
    return keys.pop() if len(keys) == 1 else ""


def at(state: ClusterState, stack: str, manifest: Manifest, entries: Entries, newest: Entries) -> Moment:
    """Return the stack with these entries. `newest` are the last ones up to the wanted time.

    The release of an earlier stack with this name does not count, because that may have been another team's.
    """
    manifest = replace(manifest, volumes=tuple(entries.values()))
    saved = next((one for one in manifest.releases if one.release.stack == stack), None)
    if saved is None or manifest.id != snapshot_of(entries) or manifest.time < _began_at(state, stack):
        saved = _release_of(state, stack, manifest)
    return Moment(entries=entries, manifest=manifest, notes=notes(entries, newest), saved=saved)


def _began_at(state: ClusterState, stack: str) -> int:
    times = [one.created_at for one in state.services if history.stack_of(one) == stack]
    return min([*times, *(one.created_at for one in history.releases_of(state, stack))], default=0)


def releases_in(state: ClusterState, manifest: Manifest) -> tuple[SavedRelease, ...]:
    """Return the releases to store in a new manifest."""
    found = []
    stored = manifest.own_volumes
    if manifest.scope and manifest.scope.stack:
        found.append(_release_of(state, manifest.scope.stack, replace(manifest, volumes=stored)))
    else:
        for stack in sorted({one.stack for one in state.releases}):
            names = {name for name, _ in data_of(state, history.service_names(state, stack))}
            own = tuple(one for one in stored if one.name in names)
            found.append(_release_of(state, stack, replace(manifest, volumes=own)))
    return tuple(filter(None, found))


def of_stack(state: ClusterState, stack: str, manifest: Manifest) -> Entries:
    """Return the entries of the volumes that the stack has now, and of those that it had at the time.

    A folder has no recorded owner, so its entry counts only if it is from a time when this stack used the
    folder.
    """
    services = history.service_names(state, stack)
    present = data_of(state, services)
    began_at = _began_at(state, stack)
    releases = history.releases_of(state, stack)
    is_own = manifest.scope is not None and manifest.scope.stack == stack
    is_own = is_own or any(one.snapshot == manifest.id for one in releases)
    if is_own and manifest.own_volumes == manifest.volumes:
        own = (one for one in manifest.volumes if one.taken_at > began_at - MAX_LEAD or not is_path(one.name))
        return dict(_for_slot(state, one) for one in sorted(own, key=_precedence))
    for release in releases:
        services.update(history.specs_of(state, release))
    used = [one for one in manifest.volumes if any(user.service in services for user in one.users)]
    last = max(used, key=lambda one: one.taken_at, default=None)
    names = {name for name, _ in present} | {one.name for one in used}
    found: dict[Key, SavedVolume] = {}
    for entry in sorted((one for one in manifest.volumes if one.name in names), key=_precedence):
        if is_path(entry.name) and (entry not in used or entry.taken_at < began_at):
            continue
        key = entry.name, sources.holder_id(state, entry)
        if key in present or (last and entry in used and entry.snapshot_id == last.snapshot_id):
            found.update([_for_slot(state, entry)])
    return found


def _for_slot(state: ClusterState, entry: SavedVolume) -> tuple[Key, SavedVolume]:
    """Return the key of the volume that the entry's tasks use now, and the entry renamed to that volume.

    An entry in a local copy keeps its name, because a local copy can replace only its own volume.
    """
    key = entry.name, sources.holder_id(state, entry)
    if not entry.copy:
        key = kept.in_place_of(state, *key)
    return key, replace(entry, name=key[0])


def _precedence(entry: SavedVolume) -> tuple[bool, int]:
    """Return a sort key that puts entries with users last, and then the newest.

    The time alone is not enough, because an old copy may have been stored later than the volume in use.
    """
    return bool(entry.users), entry.taken_at


def earlier_snapshot(entries: Entries) -> str:
    """Return the ID of the snapshot that may have all these volumes, or "" if none need be read."""
    ordered = sorted(entries.values(), key=lambda one: one.taken_at)
    if _are_of_one_snapshot(entries) or ordered[-1].taken_at - ordered[0].taken_at > MAX_STEP_BACK:
        return ""
    return ordered[0].snapshot_id


def together(newest: Entries, earlier: Entries) -> Entries:
    """Return `earlier` if it is of one snapshot and has all the volumes of `newest`, or else `newest`."""
    return (
        earlier if earlier and earlier.keys() >= newest.keys() and _are_of_one_snapshot(earlier) else newest
    )


def _are_of_one_snapshot(entries: Entries) -> bool:
    return len({entry.snapshot_id for entry in entries.values()}) <= 1


def notes(chosen: Entries, newest: Entries) -> tuple[str, ...]:
    """Say that the chosen entries are of different snapshots, or which newer ones were passed over."""
    if not _are_of_one_snapshot(chosen):
        return ("no snapshot of that time has all the volumes, so they are of different times",)
    return tuple(
        f"volume {entry.name} has a newer copy, of {short_time(entry.taken_at)}, in snapshot "
        f"{entry.part.snapshot_id}, which lacks the other volumes"
        for key, entry in sorted(newest.items())
        if entry.taken_at > chosen[key].taken_at
    )


def release_at(state: ClusterState, stack: str, time: int, scope: SnapshotScope | None) -> Release | None:
    """Return the release that ran when a snapshot with this scope was taken, if the history still has it."""
    releases = history.releases_of(state, stack)
    earlier = [one for one in releases if one.created_at <= time]
    # A stack without a history gets its first record only after the snapshot for its next release.
    if not earlier:
        earlier = [one for one in releases if one.source == "existing" and one.created_at <= time + MAX_LEAD]
    if scope and scope.release and scope.stack in ("", stack):
        # The snapshot was taken before `scope.release` had changed anything.
        earlier = [one for one in earlier if one.number < scope.release]
    if not earlier:
        return None
    following = next((one for one in releases if one.number > earlier[-1].number), None)
    if following and following.number > earlier[-1].number + 1 and following.changed:
        return None  # A release between these two has expired. Releases that changed nothing also leave gaps.
    return next((one for one in reversed(earlier) if history.specs_of(state, one)), None)


def _release_of(state: ClusterState, stack: str, manifest: Manifest) -> SavedRelease | None:
    """Return the release that ran on the manifest's newest data, with its specs and variables."""
    if not manifest.volumes:
        return None
    newest = max(manifest.volumes, key=lambda one: one.taken_at)
    scope = manifest.scope if newest.snapshot_id == manifest.id else None
    if (release := release_at(state, stack, newest.taken_at, scope)) is None:
        return None
    if release is history.latest(state, stack):
        waiting, changes = held.survey(state, release)
        state, release = state.with_changes(changes), replace(release, held=waiting)
    specs = tuple(filter(None, map(state.release_specs.get, history.spec_ids(release))))
    return SavedRelease(release=release, specs=specs, values=variables.values_of(state, release))
