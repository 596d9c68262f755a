"""A stack as it was at some time: its data of one instant, and the release that ran on that.

A manifest has the latest entry of each volume, and those may be of different snapshots. The snapshot that
stored the oldest of them has usually stored the others too (`schedule.recent`), and is then preferred.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.model.ids import SHORT_ID_LENGTH
from swarmpy.model.objects import Release
from swarmpy.model.snapshots import Manifest, SavedVolume, is_path
from swarmpy.model.specs import SECOND
from swarmpy.plan.problem_types import DAY, HOUR
from swarmpy.plan.releases import history
from swarmpy.plan.volume_lifecycle import sources
from swarmpy.plan.volumes.saved import Key, data_of, short_time
from swarmpy.state.cluster_state import ClusterState

MAX_STEP_BACK = DAY + HOUR
"""No volume rests for longer. An entry that is older than the others by more is of one that keeps failing,
which must not cost the others their newer data.
"""

type Entries = Mapping[Key, SavedVolume]
"""By the volume's name and the ID of the node that has it now, or has lost it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Moment:
    """The result of `choose`."""

    entries: Entries
    manifest: Manifest
    """It has only `entries`."""
    notes: tuple[str, ...]
    """What the user must know of the entries' times."""
    release: Release | None
    """None if it has expired."""
    advice: str = ""
    """If it lacks some of the stack's volumes, a sentence with the nearest snapshots that have them."""

    @property
    def taken_at(self) -> int:
        """The time of its newest data (wall-clock ns)."""
        return max((entry.taken_at for entry in self.entries.values()), default=0)

    @property
    def selector(self) -> str:
        """The value of `--at` that gives this moment again."""
        if self.manifest.own_volumes == self.manifest.volumes:
            return self.manifest.id[:SHORT_ID_LENGTH]
        return short_time(self.manifest.taken_at + SECOND)


def choose(state: ClusterState, stack: str, latest: Manifest, earlier: Manifest | None) -> Moment:
    """Return the stack as of `latest`, which is the last manifest up to the wanted time.

    `earlier` is that of `earlier_snapshot(of_stack(state, stack, latest))`, if there is one.
    """
    newest = of_stack(state, stack, latest)
    entries = together(newest, of_stack(state, stack, earlier) if earlier else {})
    manifest = latest if entries is newest or earlier is None else earlier
    manifest = replace(manifest, volumes=tuple(entries.values()))
    release = _release_of(state, stack, manifest)
    return Moment(entries=entries, manifest=manifest, notes=notes(entries, newest), release=release)


def of_stack(state: ClusterState, stack: str, manifest: Manifest) -> Entries:
    """Return the entries of the volumes that the stack has now, and of those that it had at the time.

    A folder has no owner on record, so it counts only from when this very stack used it.
    """
    services = history.service_names(state, stack)
    present = data_of(state, services)
    releases = history.releases_of(state, stack)
    times = [one.created_at for one in state.services if one.name in services]
    began_at = min([*times, *(one.created_at for one in releases)], default=0)
    for release in releases:
        services.update(history.specs_of(state, release))
    used = [one for one in manifest.volumes if any(user.service in services for user in one.users)]
    last = max(used, key=lambda one: one.taken_at, default=None)
    names = {name for name, _ in present} | {one.name for one in used}
    found = {}
    for entry in sorted((one for one in manifest.volumes if one.name in names), key=_precedence):
        if is_path(entry.name) and (entry not in used or entry.taken_at < began_at):
            continue
        key = entry.name, sources.holder_id(state, entry)
        if key in present or (last and entry in used and entry.snapshot_id == last.snapshot_id):
            found[key] = entry
    return found


def _precedence(entry: SavedVolume) -> tuple[bool, int]:
    """An old copy may have been stored later than the one in use."""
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


def _release_of(state: ClusterState, stack: str, manifest: Manifest) -> Release | None:
    """Return the last release that began before the manifest's data was read."""
    if not manifest.volumes:
        return None
    newest = max(manifest.volumes, key=lambda one: one.taken_at)
    releases = history.releases_of(state, stack)
    earlier = [one for one in releases if one.created_at <= newest.taken_at]
    scope = manifest.scope
    if scope and scope.release and scope.stack == stack and newest.snapshot_id == manifest.id:
        earlier = [one for one in earlier if one.number < scope.release]  # which had changed nothing yet
    if not earlier:
        return None
    following = next((one for one in releases if one.number > earlier[-1].number), None)
    if following and following.number > earlier[-1].number + 1 and following.changed:
        return None  # one between them has expired; empty ones leave gaps too
    return next((one for one in reversed(earlier) if history.specs_of(state, one)), None)
