"""Which of a cluster's restic snapshots have expired. The module `room` chooses those that must be erased
sooner, for disk space.

`stored` is the cluster's listing, oldest first, and `in_use` has the IDs that are being restored. Times are
wall-clock ns.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence, Set
from datetime import UTC, datetime

from msgspec.structs import replace

from swarmpy.model.errors import FailedPrecondition, NotFound
from swarmpy.model.objects import Snapshot, SnapshotScope, SnapshotSettings, VolumeSnapshot
from swarmpy.model.snapshots import (
    CLUSTER,
    ERASED,
    MANIFEST,
    PROBE,
    REPLACED,
    SHORT_ID_LENGTH,
    VOLUME,
    Manifest,
    ResticSnapshot,
    SavedVolume,
    Shrink,
    erased_ids,
    shrinks_of,
    stored_name,
)
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.snapshots import EXCLUDED
from swarmpy.plan.cluster.defaults import BUILT_IN_KEEP, NEW_REPOSITORY_KEEP
from swarmpy.plan.problem_types import DAY, HOUR
from swarmpy.plan.releases.data import LIFETIME, unrepaired_failure
from swarmpy.plan.volumes.lineage import predecessors
from swarmpy.plan.volumes.saved import Key, last_good, rest_id, volume_entries
from swarmpy.state.cluster_state import ClusterState

PRUNE_INTERVAL = 23 * HOUR
"""Pruning reads and rewrites much, so it runs about once a day."""
PROBE_LIFETIME = HOUR
MAX_PER_STACK = 10
"""How many snapshots a stack keeps from before releases, and how many from each user's requests."""
MONTH = 31 * DAY
MAX_SHRINKS = 5
"""How many snapshots from before a shrink each volume keeps: the latest, and the largest of the others."""
_PERIODS = {"hourly": "%F %H", "daily": "%F", "weekly": "%G %V", "monthly": "%Y %m", "yearly": "%Y"}


def _manifests(stored: Sequence[ResticSnapshot]) -> list[ResticSnapshot]:
    return [item for item in stored if MANIFEST in item.tags]


def newest(stored: Sequence[ResticSnapshot]) -> list[ResticSnapshot]:
    """Return the manifest that lists the last snapshot of every volume, if there is one."""
    return [item for item in _manifests(stored) if REPLACED not in item.tags][-1:]


def expired(now: int, stored: Sequence[ResticSnapshot], policy: Mapping[str, int]) -> set[str]:
    """Return the IDs of the manifests that no rule keeps.

    `policy` applies to the snapshots of the whole cluster. Snapshots with a scope are kept for a week and
    counted separately, so that they displace no snapshot of the whole cluster.
    """
    classes = defaultdict[tuple[str, ...], list[ResticSnapshot]](list)
    for item in _manifests(stored):
        subject = item.values("stack") or item.values("of")
        classes[*item.values("reason"), *subject, *item.values("by")].append(item)
    whole = classes.pop((), [])
    kept = set(_kept_by(policy, whole) if policy else whole)
    for (reason, *_), items in classes.items():
        occasions = {
            item: "".join(item.values("release")) or item.id for item in items
        }  # One release may have two snapshots, which count as one.
        counted = list(dict.fromkeys(occasions.values()))
        if reason in ("release", "request"):
            counted = counted[-MAX_PER_STACK:]
        kept.update(item for item in items if occasions[item] in counted and item.time > now - LIFETIME)
    return {item.id for item in _manifests(stored) if item not in kept}


def before_failed_releases(now: int, state: ClusterState, stored: Sequence[ResticSnapshot]) -> set[str]:
    """Return the IDs of the past week's manifests that precede a take-over or a series of failed releases.

    For a series that is not repaired yet, that is the manifest from before its first release.
    """
    taken_over = {key for one in state.takeovers for key in (one.snapshot, rest_id(one.snapshot))}
    found = set()
    for item in _manifests(stored):
        if item.scope and item.scope.reason == "release" and item.time > now - LIFETIME:
            failure = unrepaired_failure(state, item.scope.stack)
            is_first_failure = failure is not None and failure.number == item.scope.release
            if is_first_failure or not taken_over.isdisjoint(item.values("snapshot")):
                found.add(item.id)
    return found


def shrinks(
    now: int, state: ClusterState, previous: Manifest | None, fresh: Mapping[Key, SavedVolume]
) -> tuple[Shrink, ...]:
    """Return the past month's snapshots after which a volume had shrunk by half, as by an unnoticed wipe."""
    if previous is None:
        return ()
    found = [one for one in previous.shrinks if one.at > now - MONTH]
    entries = {(one.name, one.node_id): one for one in previous.volumes}
    for key, entry in fresh.items():
        record = state.volume_on(*key)
        nodes = {entry.node_id, *(predecessors(state, record) if record else ())}
        earlier = (entries[entry.name, node] for node in sorted(nodes) if (entry.name, node) in entries)
        last = max(earlier, key=lambda one: one.taken_at, default=None)
        if last is not None and last.size > 0 and last.size >= 2 * entry.size:
            found.append(
                Shrink(last.directory or last.name, last.restic_id, last.snapshot_id, last.size, now)
            )
    by_volume = defaultdict[str, list[Shrink]](list)
    for shrink in found:
        by_volume[shrink.volume].append(shrink)
    kept: list[Shrink] = []
    for *others, latest in by_volume.values():
        kept += [*sorted(others, key=lambda one: -one.size)[: MAX_SHRINKS - 1], latest]
    return tuple(sorted(kept, key=lambda one: one.at))


def before_shrinks(stored: Sequence[ResticSnapshot], settings: SnapshotSettings) -> set[str]:
    """Return the IDs of the manifests that restore a volume as it was before a shrink.

    Only the default retention policy keeps these. With a policy that the user has set, the result is empty.
    """
    default = BUILT_IN_KEEP if settings.repository.is_built_in else NEW_REPOSITORY_KEEP
    found = set[str]()
    if settings.keep != default:
        return found
    for latest in newest(stored):
        for key, snapshot_id in shrinks_of(latest).items():
            listing = [item for item in _manifests(stored) if key in item.values("uses")]
            own = [item for item in listing if snapshot_id in item.values("snapshot")]
            found.update(item.id for item in (own or listing)[-1:])
    return found


def _kept_by(policy: Mapping[str, int], manifests: Sequence[ResticSnapshot]) -> Iterator[ResticSnapshot]:
    """Yield the manifests that `restic forget` would keep under the policy.

    Each rule keeps the newest manifest of each of its last periods that has one. While there are too few such
    periods, it also keeps the oldest manifest.
    """
    for rule, count in policy.items():
        newest = {}
        for item in manifests:
            time = datetime.fromtimestamp(item.time // SECOND, UTC)
            newest[time.strftime(_PERIODS[rule]) if rule in _PERIODS else item.id] = item
        yield from [*manifests[:1], *newest.values()][-count:]


def removable(
    now: int, stored: Sequence[ResticSnapshot], expired: Collection[str], in_use: Collection[str] = ()
) -> list[str]:
    """Return the IDs to forget: expired manifests first, then what no other manifest lists.

    A volume that no manifest lists keeps its newest restic snapshot, in case somebody removed the manifests.
    The newest manifest always stays, and so does the newest complete one of the whole cluster.
    """
    manifests = _manifests(stored)
    complete = [item for item in manifests if "complete" in item.tags and not item.values("reason")]
    doomed = set(expired) - {item.id for item in newest(stored) + complete[-1:]}
    gone = [item for item in manifests if item.id in doomed]
    kept = {key for item in manifests if item.id not in doomed for key in item.values("uses")}
    notes = [item for item in stored if ERASED in item.tags and kept.isdisjoint(item.values("erased"))]
    kept |= {key[:SHORT_ID_LENGTH] for key in in_use}
    unlisted = [item for item in stored if item.short_id not in kept]
    listed = {name for item in stored if item.short_id in kept for name in item.values("volume")}
    last = {
        (name, *item.values("node")): item.id
        for item in unlisted
        for name in item.values("volume")
        if name not in listed
    }
    parts = [item for item in unlisted if {VOLUME, CLUSTER} & set(item.tags) and item.id not in last.values()]
    probes = [item for item in unlisted if PROBE in item.tags and item.time < now - PROBE_LIFETIME]
    return [item.id for item in (*gone, *parts, *probes, *notes)] if manifests else []


def removed_volumes(state: ClusterState) -> list[VolumeSnapshot]:
    """Return the entries of removed volumes, except any that is the last good snapshot of a volume in use."""
    entries = volume_entries(state)
    used = (item for item in state.volumes if any(state.service_named(user.service) for user in item.users))
    needed = {last_good(state, entries, item) for item in used}
    retired = (entry for entry in entries.values() if entry.retired and entry.method != EXCLUDED)
    return [entry for entry in retired if entry.taken_at and entry not in needed]


def erasure(now: int, state: ClusterState, name: str, run_id: str) -> Snapshot:
    """Return a run that stores nothing, and whose retention erases a removed volume. Raises ClusterError."""
    if not any(entry.name == name and entry.taken_at for entry in volume_entries(state).values()):
        raise NotFound(f"volume {name} has no snapshot: see 'swarmpy snapshot ls --volumes'")
    keys = tuple((one.name, one.node_id) for one in removed_volumes(state) if one.name == name)
    if not keys:
        raise FailedPrecondition(
            f"volume {name} existed at the last snapshot, so its snapshots are kept: once it is removed, run "
            "'swarmpy snapshot create', and then this command again"
        )
    run = Snapshot(id=run_id, state="complete", requested_at=now, ended_at=now, retention="pending")
    return replace(run, scope=SnapshotScope(reason="request", volumes=keys), erases=True)


def due_for_erasure(
    now: int, state: ClusterState, settings: SnapshotSettings, run: Snapshot
) -> list[VolumeSnapshot]:
    """Return the removed volumes whose snapshots are erased now.

    Those are the volumes that `run` is to erase and, in the built-in repository, those removed over a week
    ago. A day is added to the week, because a volume's last snapshot may be a day older than its removal.
    """
    asked = run.scope.volumes if run.scope and run.erases else ()
    before = now - LIFETIME - DAY if settings.repository.is_built_in else 0
    return [
        one for one in removed_volumes(state) if (one.name, one.node_id) in asked or one.taken_at < before
    ]


def snapshots_of(
    stored: Sequence[ResticSnapshot], volumes: Collection[VolumeSnapshot], in_use: Collection[str]
) -> list[str]:
    """Return the IDs of the volumes' restic snapshots. A tag names the node by its ID or its hostname."""
    keys = {(stored_name(one.name), node) for one in volumes for node in (one.node_id, one.node_name)}
    found = (item for item in stored if (*item.values("volume"), *item.values("node")) in keys)
    return [item.id for item in found if item.id not in in_use]


def without_entries(run: Snapshot, erased: Collection[str]) -> Snapshot:
    """Return `run` as it is once the restic snapshots with these IDs are gone."""
    left = (one for one in run.volumes if not (one.retired and one.restic_id in erased))
    cleared = (replace(one, taken_at=0, restic_id="") if one.restic_id in erased else one for one in left)
    return replace(run, volumes=tuple(cleared))


def remains(run: Snapshot, manifest: ResticSnapshot | None, gone: Set[str]) -> Snapshot | None:
    """Return `run` as it is without the restic snapshots whose short IDs are in `gone`.

    The result is None if nothing of its own data is left.
    """
    if manifest is None:
        return run
    repeated = {part.restic_id for part in manifest.parts if not run.id.startswith(part.snapshot_id)}
    own = {part.restic_id for part in manifest.parts} - repeated
    if not (run.scope and own):  # the cluster state, and all volumes if the parts are unknown
        own = set(manifest.values("uses")) - repeated
    if own.isdisjoint(gone):
        return run
    if own <= gone:
        return None
    error = "some of its data was erased for disk space, or is on no node that is up"
    stored = max(run.stored - sum(part.restic_id in own & gone for part in manifest.parts), 0)
    return replace(run, state="partial", stored=stored, errors=(*run.errors, error))


def with_space(run: Snapshot, space: Mapping[str, int]) -> Snapshot:
    """Return `run` with the bytes that each volume's snapshots take, which are given by directory."""
    volumes = (replace(one, space=space.get(one.directory, 0) if one.directory else 0) for one in run.volumes)
    return replace(run, volumes=tuple(volumes))


def missing_parts(stored: Sequence[ResticSnapshot]) -> list[str]:
    """Return a message for each manifest that lists a restic snapshot that is neither there nor erased."""
    known = {item.short_id for item in stored} | erased_ids(stored)
    return [
        f"snapshot {''.join(item.values('snapshot'))} lacks the restic snapshots {', '.join(lacking)}"
        for item in _manifests(stored)
        if (lacking := [key for key in item.values("uses") if key not in known])
    ]


def is_prune_due(now: int, state: ClusterState) -> bool:
    """Return whether unused data should be removed now."""
    pruned = (item.ended_at for item in state.snapshots if item.retention == "pruned")
    return not any(now - PRUNE_INTERVAL < time <= now for time in pruned)
