"""Checks that a restore gives exactly the data that its request names.

A manifest repeats the entries of earlier snapshots, so a volume that it lists may have been stored by an
earlier snapshot.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass

from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.ids import SHORT_ID_LENGTH
from swarmpy.model.snapshots import Manifest, Part, ResticSnapshot, SavedVolume, stored_name
from swarmpy.model.specs import SECOND
from swarmpy.plan.volumes.saved import restore_command, short_time
from swarmpy.state.cluster_state import ClusterState


@dataclass(frozen=True, slots=True, kw_only=True)
class Wanted:
    """A request to restore the volume `name`."""

    name: str
    at: int | str | None = None
    """A time (ns), the start of a snapshot's ID, or None for the latest."""
    span: int = 1
    """How many seconds, ending at `at`, the requested time covers."""
    source: str = ""
    cluster: str = ""
    new_name: str = ""
    node: str = ""
    overwrite: bool = False

    def command(self, state: ClusterState, part: Part) -> str:
        """Return the command line that repeats this request for the data of `part`."""
        given = {"--as": self.new_name, "--node": self.node, "--cluster": self.cluster}
        flags = (f"{flag}={value}" for flag, value in given.items() if value)
        key = self.name, part.node_id
        return restore_command(state, key, part.snapshot_id, *flags, overwrite=self.overwrite)


def is_inexact(wanted: Wanted, manifest: Manifest, entry: SavedVolume) -> bool:
    """Return whether the request names a snapshot that did not store the entry.

    A time normally means the latest data up to that time. It names a snapshot only if it is the time of a
    snapshot that failed to store the volume.
    """
    if isinstance(wanted.at, str):
        return not entry.snapshot_id.startswith(wanted.at)
    if wanted.at is None or entry.snapshot_id == manifest.id or not manifest.errors:
        return False
    was_due = manifest.scope is None or (entry.name, entry.node_id) in manifest.scope.volumes
    ages = (wanted.at // SECOND - time // SECOND for time in (manifest.started_at, manifest.time))
    return was_due and any(0 <= age < wanted.span for age in ages)


def shown_at(manifests: Iterable[ResticSnapshot], at: int, names: Collection[str]) -> ResticSnapshot | None:
    """Return the snapshot that stored one of the volumes `names`, and has data of the second `at`.

    If several fit, return the last of those that read the most of these volumes in that second.
    """
    wanted = set(map(stored_name, names))
    found, most = None, 0
    for item in manifests:
        parts = item.own_parts
        read = {part.name for part in parts if part.taken_at // SECOND == at // SECOND}
        if read and any(part.name in wanted for part in parts) and len(read & wanted) >= most:
            found, most = item, len(read & wanted)
    return found


def nearest_ids(manifests: Iterable[Sequence[Part]], time: int) -> str:
    """Return advice that names the last snapshot before `time` and the first one after it.

    Only the snapshots with the most parts are considered.
    """
    stored = [parts for parts in manifests if parts]
    most = max(map(len, stored), default=0)
    newest = (max(parts, key=lambda one: one.taken_at) for parts in stored if len(parts) == most)
    found = _around(newest, time)
    return _offer(f"as of {short_time(one.taken_at)}, --at {one.snapshot_id}" for one in found)


def _around(parts: Iterable[Part], time: int) -> list[Part]:
    ordered = sorted(parts, key=lambda one: one.taken_at)
    earlier = [one for one in ordered if one.taken_at <= time]
    return [*earlier[-1:], *ordered[len(earlier) :][:1]]


def _offer(offers: Iterable[str]) -> str:
    if text := "; ".join(offers):
        return f"The nearest snapshots with that data: {text}"
    return "Choose another in 'swarmpy snapshot ls'"


def refusal(
    state: ClusterState, wanted: Wanted, manifest: Manifest, lacking: SavedVolume, parts: Iterable[Part]
) -> FailedPrecondition:
    """Return the error for an entry that `is_inexact`. `parts` are those that the user may restore."""
    key = wanted.at if isinstance(wanted.at, str) else manifest.id
    text = (
        f"snapshot {key[:SHORT_ID_LENGTH]} did not store volume {lacking.name} of node {lacking.node_name}, "
        "so nothing was restored"
    )
    others = {(one.name, one.node_id) for one in manifest.volumes if one is not lacking}
    own = [
        one
        for one in parts
        if one.name == stored_name(lacking.name) and (lacking.name, one.node_id) not in others
    ]
    # The lacking volume would be restored along with the wanted one, because their node is lost.
    if lacking.name != wanted.name:
        complete = {one.snapshot_id for one in own}
        own = [one for one in parts if one.name == stored_name(wanted.name) and one.snapshot_id in complete]
    return FailedPrecondition(f"{text}. {nearest(state, wanted, manifest, own)}")


def nearest(state: ClusterState, wanted: Wanted, manifest: Manifest, parts: Sequence[Part]) -> str:
    """Return advice with the commands that restore the last part before the snapshot, and the
    first after it.
    """
    found = _around(parts, manifest.started_at)
    return _offer(f"as of {short_time(one.taken_at)}, '{wanted.command(state, one)}'" for one in found)
