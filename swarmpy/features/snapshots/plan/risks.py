"""The risk that a volume's data is lost with its disk, for `status` and `doctor --cluster`."""

from collections.abc import Iterator
from itertools import groupby
from operator import itemgetter

from swarmpy.features.snapshots.plan.schedule import settings_of
from swarmpy.model.objects import SnapshotSettings
from swarmpy.plan.problem_types import DAY, Facts, Problem
from swarmpy.plan.scheduler.explain import format_bytes
from swarmpy.plan.volumes.waits import listed
lazy from swarmpy.features.snapshots.plan.exclusion import excluded_names, recorded_data
lazy from swarmpy.features.snapshots.plan.status import Protection, protections

MAX_MANUAL_AGE = 7 * DAY
"""How long a snapshot is recent if there is no schedule to judge it by."""
MAX_FIXES = 3
_CREATE = "run 'swarmpy snapshot create'"


def unsaved_volumes(facts: Facts) -> Iterator[Problem]:
    """Yield one risk for each reason for which data has no recent snapshot."""
    state = facts.state
    found: list[tuple[str, str, str, int]] = []
    if (settings := settings_of(state)) is None:
        used = {item.name for item in recorded_data(state)}
        fix = "run 'swarmpy snapshot configure --repo built-in'"
        found += [("snapshots are turned off", fix, name, 0) for name in used - excluded_names(state, used)]
    else:
        for (name, _), protection in protections(facts.wall, state).items():
            if cause := _cause(facts.wall, settings, protection):
                found.append((*cause, name, protection.entry.size))
    for reason, group in groupby(sorted(found), key=itemgetter(0)):
        _, fixes, names, sizes = zip(*group, strict=True)
        yield Problem(
            kind="volume-snapshot",
            subject=reason,
            name=listed(set(names)),
            severity="warning",
            label="No recent snapshot" + (f" of {format_bytes(sum(sizes))}" if sum(sizes) else ""),
            detail=f"{reason}, so data would be lost with its disk",
            fix="; ".join(list(dict.fromkeys(fixes))[:MAX_FIXES]),
            link="volumes",
        )


def _cause(now: int, settings: SnapshotSettings, protection: Protection) -> tuple[str, str] | None:
    """Return why a volume has no recent snapshot, and the remedy. None if it has one, or soon will."""
    entry = protection.entry
    if entry.left_out == "size":
        fix = "run 'swarmpy snapshot configure' with '--include PATH' to store it, or with '--exclude PATH'"
        return "a bind mount over 10 GB is left out", fix
    if protection.health == "failed":
        return "the last attempt failed", protection.error
    if protection.health == "overdue":
        return "one is overdue", _CREATE
    if protection.health == "pending" and not settings.schedule:
        return "none was taken yet", _CREATE
    if protection.health == "ok" and not settings.schedule and now - entry.taken_at > MAX_MANUAL_AGE:
        return f"the last is over {MAX_MANUAL_AGE // DAY} days old", _CREATE
    return None
