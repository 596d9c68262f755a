"""What the leader does next about snapshots. Times are wall-clock ns."""

import math
from collections import defaultdict
from collections.abc import Iterable
from functools import lru_cache

from swarmpy.model.labels.cron import Schedule, parse_cron
from swarmpy.model.objects import Snapshot, SnapshotSettings, VolumeSnapshot
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.snapshots import Outcome
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.problem_types import HOUR, MINUTE
from swarmpy.plan.releases.history import stack_of
from swarmpy.plan.volumes import folders
from swarmpy.plan.volumes.mounts import record_of
from swarmpy.plan.volumes.saved import Key, data_of, history, latest_stored, volume_entries
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.features.snapshots.plan.exclusion import excluded_names, recorded_data

DEFAULT_FREEZE_TIMEOUT = 10 * SECOND
UNASKED_FREEZE_TIMEOUT = 18 * SECOND // 10
"""The freeze limit of a snapshot that nobody asked for. It leaves time to thaw within 2 s in all."""
LONG_FREEZE = 2 * SECOND
DEFAULT_COMMAND_TIMEOUT = 1800 * SECOND
"""Short enough that a hung command makes no other volume overdue, if snapshots are hourly or rarer."""
MIN_GRACE, MAX_GRACE = 300 * SECOND, 3600 * SECOND
"""A scheduled snapshot must succeed before the next one is due. These are the bounds of that grace period."""
FIRST_DELAY = 2 * MINUTE
"""From a volume's first task to its first snapshot, so that a database has created its files."""
CPU_BUDGET = HOUR // 100
"""The CPU time that a node spends on scheduled snapshots in an hour."""
DAILY_BUDGET = 24 * CPU_BUDGET


def settings_of(state: ClusterState) -> SnapshotSettings | None:
    """Return the settings, or None if snapshots are turned off."""
    return state.cluster.snapshots if state.cluster else None


def is_unasked(settings: SnapshotSettings, run: Snapshot) -> bool:
    """Return whether nobody asked for the snapshot or its schedule.

    Visitors must not notice such a snapshot.
    """
    return run.precedes_release or (run.scheduled and settings.repository.is_built_in)


def freeze_timeout(settings: SnapshotSettings, run: Snapshot, *, is_extended: bool = False) -> int:
    """Return how long the snapshot may freeze a task.

    `is_extended` gives the longer limit to data that would otherwise get no snapshot.
    """
    is_brief = is_unasked(settings, run) and not is_extended
    return settings.freeze_timeout or (UNASKED_FREEZE_TIMEOUT if is_brief else DEFAULT_FREEZE_TIMEOUT)


def cost_of(settings: SnapshotSettings, run: Snapshot, outcome: Outcome, last: VolumeSnapshot | None) -> int:
    """Return the cost that `rests` charges for a volume's snapshot.

    A volume that needs a long freeze is charged a day's budget, so it rests for a day. Only a scheduled
    snapshot can discover that need, because it tries a brief freeze first.
    """
    if not settings.repository.is_built_in:
        return 0
    is_known = run.scheduled or (last is not None and last.cost >= DAILY_BUDGET)
    if is_known and outcome.frozen_for > LONG_FREEZE and not settings.freeze_timeout:
        return max(outcome.cost, DAILY_BUDGET)
    return outcome.cost


def next_after(settings: SnapshotSettings, instant: int) -> int:
    """Return the first scheduled time after `instant`, or 0 if there is none."""
    return _next_after(settings.schedule, settings.timezone or "UTC", instant) if settings.schedule else 0


@lru_cache(maxsize=4096)
def _next_after(schedule: str, timezone: str, instant: int) -> int:
    """Cached, because every search for problems calls this with the time of each volume's last snapshot."""
    return Schedule(parse_cron(schedule), timezone).next_after(instant)


def data_times(state: ClusterState, settings: SnapshotSettings) -> dict[Key, int]:
    """Return when each recorded volume that is not excluded can have its first snapshot."""
    records = [item for item in recorded_data(state) if not folders.is_out_of_reach(item)]
    excluded = excluded_names(state, {item.name for item in records}, settings.exclude)
    return {
        (one.name, one.node_id): one.created_at + FIRST_DELAY for one in records if one.name not in excluded
    }


def _entries(state: ClusterState) -> dict[Key, VolumeSnapshot]:
    """Return the volumes' last snapshots, or nothing until the whole cluster has had a snapshot.

    A snapshot before a release does not replace the cluster's first snapshot.
    """
    return volume_entries(state) if latest_stored(state) else {}


def due_at(now: int, state: ClusterState) -> int:
    """Return when the next scheduled snapshot is due, or 0. One snapshot makes up for all missed ones.

    A new volume does not wait for the schedule. Neither does a volume that failed, once it has room or its
    node is back. The built-in repository gets no snapshot while there is no data.
    """
    settings = settings_of(state)
    if settings is None or settings.suspended or not settings.schedule:
        return 0
    scheduled = (item.requested_at for item in state.snapshots if item.scheduled and not item.verify)
    last = max((time for time in scheduled if time < now + MAX_GRACE), default=0)
    due = next_after(settings, max(last, settings.since if settings.since < now + MAX_GRACE else 0))
    stored = {key for key, entry in _entries(state).items() if entry.taken_at}
    times = data_times(state, settings)
    if settings.repository.is_built_in and not stored:
        due = max(due, min(times.values())) if times else 0
    firsts = [
        max(time, last + FIRST_DELAY) for key, time in times.items() if time > last and key not in stored
    ]
    retries = [run.ended_at for run in state.snapshots if run.made_room and last < run.ended_at <= now]
    nodes = (state.nodes.get(entry.node_id) for entry in _entries(state).values() if entry.error)
    returns = [node.status.since for node in nodes if node and is_reachable(node)]
    retries += [max(time, last + FIRST_DELAY) for time in returns if time > last]
    return min(filter(None, (due, *firsts, *retries)), default=0)


def rests(entries: Iterable[VolumeSnapshot]) -> dict[Key, int]:
    """Return how long each volume is left out of the schedule after a snapshot, to keep within `CPU_BUDGET`.

    A node's volumes get equal shares of that budget, and cheap volumes pass their unused share to the others.
    """
    by_node = defaultdict[str, list[VolumeSnapshot]](list)
    for entry in sorted((one for one in entries if not one.retired), key=lambda one: -one.cost):
        by_node[entry.node_id].append(entry)
    found = {}
    for waiting in by_node.values():
        budget = CPU_BUDGET
        while waiting:
            part = max(budget // len(waiting), 1)
            entry = waiting.pop()
            hours = min(max(math.ceil(entry.cost / part), 1), 24)
            budget -= entry.cost // hours
            found[entry.name, entry.node_id] = (hours - 1) * HOUR
    return found


def stack_using(state: ClusterState, key: Key) -> str:
    """Return a stack whose services use the volume, or ""."""
    if (record := record_of(state, *key)) is None:
        return ""
    services = (state.service_named(user.service) for user in record.users)
    return max(map(stack_of, filter(None, services)), default="")


def stacks_by_data(state: ClusterState) -> dict[Key, set[str]]:
    """Return the stacks that use each volume and folder with data, also one that has no record."""
    stacks = {service.name: stack for service in state.services if (stack := stack_of(service))}
    users = data_of(state, stacks.keys())
    return {key: {stacks[name] for name in names & stacks.keys()} for key, names in users.items()}


def recent(now: int, state: ClusterState, settings: SnapshotSettings) -> dict[Key, int]:
    """Return the volumes that a scheduled snapshot need not read yet, each with its time from `rests`.

    That time is 0 unless the volume is costly. A volume that is not costly is left out only by a snapshot
    between the scheduled times.

    When a volume is due, so are the volumes of its stack whose rest is no longer than its own. Each snapshot
    of a stack's costliest volume therefore has the whole stack.
    """
    entries = _entries(state)
    good = {key: rest for key, rest in rests(entries.values()).items() if not entries[key].error}
    resting = {
        key
        for key, rest in good.items()
        if 0 < entries[key].taken_at <= now < next_after(settings, entries[key].taken_at + rest)
    }
    stacks = stacks_by_data(state)
    longest: dict[str, int] = {}
    for key in data_times(state, settings).keys() - resting:
        for stack in stacks.get(key, ()):
            longest[stack] = max(longest.get(stack, 0), good.get(key, 0))
    return {
        key: good[key]
        for key in resting
        if all(good[key] > longest.get(stack, -1) for stack in stacks.get(key, ()))
    }


def overdue_at(settings: SnapshotSettings, last_good: int) -> int:
    """Return when something whose last good snapshot is from `last_good` becomes overdue, or 0 for never."""
    due = next_after(settings, max(last_good, settings.since))
    return due and due + min(max(next_after(settings, due) - due, MIN_GRACE), MAX_GRACE)


def next_run(state: ClusterState) -> Snapshot | None:
    """Return the snapshot or verification to work on. They run one at a time, each with its retention.

    Retention and verification need the repository to themselves. While they wait for a snapshot with a scope,
    snapshots of the whole cluster may overtake them.
    """
    runs = history(state, scoped=True)
    is_shared = any(one.scope and not one.ended for one in runs)
    for run in runs:
        if not (run.ended or run.scope or run.verify):
            return run
        if not is_shared and (run.retention == "pending" or not run.ended):
            return run
    return None
