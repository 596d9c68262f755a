"""Which restic snapshots of the built-in repository are erased to free a disk, and in which order.

Snapshots share data, so only a measurement tells what an erasure has freed. The leader therefore takes one
`Step` at a time. `stored` is the cluster's listing, oldest first. Times are wall-clock ns.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum

from swarmpy.features.snapshots.plan import retention
from swarmpy.model.snapshots import MANIFEST, ResticSnapshot, shrinks_of, stored_name
from swarmpy.model.streams.snapshot_store import Refusal
from swarmpy.plan.problem_types import HOUR
from swarmpy.plan.releases.data import LIFETIME
from swarmpy.plan.volumes.saved import volume_entries
from swarmpy.state.cluster_state import ClusterState

MAX_WITH_SET_ASIDE = 1.6
"""While a disk holds snapshots of replaced or shrunk data, it keeps history up to this multiple
of its limit.
"""


class Rank(IntEnum):
    """Why a restic snapshot is kept. The lowest rank is erased first."""

    HISTORY = 0
    EARLIER_RELEASE = 1
    REPLACED = 2
    LATEST_RELEASE = 3
    SHRUNK = 4
    LAST = 5


@dataclass(frozen=True, slots=True)
class Share:
    """The repository's use of one disk: its bytes by directory ("" for the main one), and its limits."""

    sizes: Mapping[str, int]
    limit: int
    """Above this many bytes, history is erased. One upload adds no more than this."""
    ceiling: int
    """Above this many bytes, any snapshot may be erased, because the disk is then over its threshold."""
    refused: Mapping[str, Refusal] = field(default_factory=dict)
    """The uploads that found no room, by directory."""

    @property
    def used(self) -> int:
        """The bytes of all its directories."""
        return sum(self.sizes.values())


@dataclass(frozen=True, slots=True)
class Sizes:
    """By directory, the size of each volume's last snapshot, and the present size of each volume
    that failed.
    """

    last: Mapping[str, int] = field(default_factory=dict)
    failed: Mapping[str, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Step:
    """Restic snapshots to erase."""

    ids: Sequence[str] = ()
    lost: Sequence[str] = ()
    """A description of each of these snapshots that was a restore point."""
    unprotected: Sequence[str] = ()
    """The names of the volumes that are left without any snapshot."""
    is_for_upload: bool = False
    """Whether it makes room for a snapshot that has failed."""


class Order:
    """The order in which the listed restic snapshots are erased. Those `in_use` never are."""

    def __init__(
        self, now: int, state: ClusterState, stored: Sequence[ResticSnapshot], in_use: Collection[str]
    ) -> None:
        self._now = now
        manifests = [item for item in stored if MANIFEST in item.tags]
        # A deployer's snapshots get the time 0, so they are erased first.
        by_rank = sorted(manifests, key=lambda item: not item.values("by"))
        self._times = {
            key: 0 if one.values("by") else one.time for one in by_rank for key in one.values("uses")
        }
        """By a restic snapshot's short ID, the time of the last manifest that lists it."""
        self._parts = [item for item in stored if item.short_id in self._times and item.id not in in_use]
        self._names = {entry.directory: entry.name for entry in volume_entries(state).values()}
        self._removed = set(retention.snapshots_of(stored, retention.removed_volumes(state), ()))
        self._ranks = {key: (rank, why) for rank, key, why in sorted(self._ranked(state, manifests))}
        """By a restic snapshot's short ID, its highest rank and the reason for that rank."""

    def _ranked(
        self, state: ClusterState, manifests: Sequence[ResticSnapshot]
    ) -> Iterator[tuple[Rank, str, str]]:
        parts = {item.short_id: item for item in self._parts}
        scopes = [one.scope for one in manifests if one.scope and one.scope.reason == "release"]
        latest = {
            one.stack or one.volumes: one.release for one in sorted(scopes, key=lambda one: one.release)
        }
        unrepaired = retention.before_failed_releases(self._now, state, manifests)
        for manifest in manifests:
            scope = manifest.scope
            if scope is None or scope.reason == "request" or manifest.time < self._now - LIFETIME:
                continue
            rank, why = Rank.REPLACED, f"before it was {scope.reason}"
            if scope.reason == "release":
                is_latest = latest[scope.stack or scope.volumes] == scope.release or manifest.id in unrepaired
                rank = Rank.LATEST_RELEASE if is_latest else Rank.EARLIER_RELEASE
                why = (
                    f"before release {scope.release} of {scope.stack}"
                    if scope.release and scope.stack
                    else "before an update"
                )
            names = {stored_name(name) for name, _ in scope.volumes}
            for key in manifest.values("uses"):
                if key in parts and not names.isdisjoint(parts[key].values("volume")):
                    yield rank, key, why
        for manifest in retention.newest(manifests):
            for key in shrinks_of(manifest):
                yield Rank.SHRUNK, key, "before it shrank by half"
            for key in manifest.values("uses"):
                if key in parts and parts[key].id in self._removed:
                    yield Rank.REPLACED, key, "before it was removed"
                else:
                    yield Rank.LAST, key, ""

    def next_step(self, shares: Sequence[Share], sizes: Sizes) -> Step:
        """Return what to erase next, which is nothing once every disk has the room that it needs."""
        return next((step for share in shares if (step := self._step_on(share, sizes)).ids), Step())

    def _step_on(self, share: Share, sizes: Sizes) -> Step:
        """Return the next snapshots to erase on one disk.

        History is erased if the share is over its limit, the disk is over its threshold, or an upload was
        refused. The latest restore points are erased only in the last two cases. A volume's last snapshot is
        erased only if the disk is over its threshold.
        """
        here = [item for item in self._parts if item.directory in share.sizes]
        is_over = share.used > share.ceiling
        wants_history, wants_ways_back = self._wants_of_uploads(share, here, sizes)
        is_for_upload = wants_history and not is_over
        if not (is_over or wants_history or self._is_crowded(share, here)):
            return Step()
        if ids := self._history(here):
            return Step(ids, is_for_upload=is_for_upload)
        ranked = [item for item in here if item.directory and item.short_id in self._ranks]
        ranked.sort(key=lambda item: (self._rank(item), self._times[item.short_id]))
        if ranked and self._rank(ranked[0]) is Rank.EARLIER_RELEASE:
            return self._erasing(ranked[0], is_for_upload=is_for_upload)
        if is_over and (images := [item.id for item in here if item.values("images")]):
            return Step(images)
        candidates = [item for item in ranked if self._rank(item) < Rank.LAST]
        if is_over and not candidates:
            candidates = ranked
        if not candidates or not (is_over or wants_ways_back):
            return Step()
        first_of_largest = max(candidates, key=lambda item: share.sizes[item.directory])
        return self._erasing(first_of_largest, is_for_upload=is_for_upload)

    def _rank(self, item: ResticSnapshot) -> Rank:
        return self._ranks[item.short_id][0] if item.short_id in self._ranks else Rank.HISTORY

    def _erasing(self, item: ResticSnapshot, *, is_for_upload: bool) -> Step:
        rank, why = self._ranks[item.short_id]
        name = self._names.get(item.directory) or "".join(item.values("volume"))
        if rank is Rank.LAST:
            return Step([item.id], unprotected=[name])
        return Step([item.id], lost=[f"{name} {why}"], is_for_upload=is_for_upload)

    def _is_crowded(self, share: Share, here: Sequence[ResticSnapshot]) -> bool:
        """Return whether the share is over its limit.

        Directories with replaced or shrunk data count only toward `MAX_WITH_SET_ASIDE`. Otherwise they could
        leave no room for any volume's history.
        """
        aside = {item.directory for item in here if self._rank(item) in (Rank.REPLACED, Rank.SHRUNK)}
        counted = share.used - sum(share.sizes[directory] for directory in aside)
        return counted > share.limit or share.used > MAX_WITH_SET_ASIDE * share.limit

    def _wants_of_uploads(
        self, share: Share, here: Sequence[ResticSnapshot], sizes: Sizes
    ) -> tuple[bool, bool]:
        """Return whether to erase history, and whether to erase the latest restore points, for a refused
        upload.

        History is erased if the upload may then fit. Restore points are erased only if the whole volume then
        fits.
        """
        erasable = {item.directory for item in here if self._rank(item) is not Rank.LAST}
        at_most = sum(share.sizes[directory] for directory in erasable)
        at_least = sum(max(share.sizes[one] - sizes.last.get(one, 0), 0) for one in erasable if one)
        wants_history = wants_ways_back = False
        for directory in share.refused.keys() & sizes.failed.keys():
            refusal, size = share.refused[directory], sizes.failed[directory]
            room = refusal.limit - share.used
            needed = max(refusal.added, size - sizes.last.get(directory, 0))
            if needed <= min(share.limit, room + at_most):
                # Make room for twice the refused bytes, so that few attempts are needed.
                wants_history |= room < max(needed, 2 * refusal.added)
                wants_ways_back |= bool(directory) and room < needed and max(size, needed) <= room + at_least
        return wants_history, wants_ways_back

    def _history(self, here: Sequence[ResticSnapshot]) -> list[str]:
        """Return the IDs of the history to erase next.

        The history of removed volumes comes first. After that, it is the point in time whose loss leaves the
        smallest gap relative to its age. The oldest point in time is erased last.
        """
        history = [item for item in here if item.short_id not in self._ranks]
        if removed := [item.id for item in history if item.id in self._removed]:
            return removed
        instants = sorted({self._times[item.short_id] for item in history})
        if not instants:
            return []
        chosen = instants[0]
        if chosen and len(instants) > 1:
            neighbours = zip(instants, instants[1:], [*instants[2:], self._now], strict=False)
            _, chosen = min(
                ((later - earlier) / (abs(self._now - time) + HOUR), time)
                for earlier, time, later in neighbours
            )
        return [item.id for item in history if self._times[item.short_id] == chosen]
