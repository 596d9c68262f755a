"""The risk that a volume's data is lost with its disk, for `doctor --cluster`."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.features.snapshots.plan.schedule import settings_of
from swarmpy.plan.problem_types import DAY, Facts, Problem
from swarmpy.plan.volumes.mounts import is_local
from swarmpy.plan.volumes.waits import listed

MAX_MANUAL_AGE = 7 * DAY
"""How long a snapshot is recent if there is no schedule to judge it by."""
UNCONFIGURED = "snapshots are not configured"
_UNSAVED = {"pending": "none was taken yet", "failed": "the last attempt failed", "overdue": "one is overdue"}


def unsaved_volumes(facts: Facts) -> Iterator[Problem]:
    """Yield the local volumes that have no recent snapshot, grouped by the reason."""
    from swarmpy.features.snapshots.plan.exclusion import excluded_names
    from swarmpy.features.snapshots.plan.status import protections

    state = facts.state
    reasons = dict[str, list[str]]()
    if (settings := settings_of(state)) is None:
        used = {
            item.name
            for item in state.volumes
            if item.users and is_local(item) and item.node_id in state.nodes
        }
        reasons[UNCONFIGURED] = sorted(used - excluded_names(state, used))
    for (name, _), protection in protections(facts.wall, state).items():
        is_old = facts.wall - protection.entry.taken_at > MAX_MANUAL_AGE
        if protection.health == "ok" and settings and not settings.schedule and is_old:
            reasons.setdefault(f"the last is over {MAX_MANUAL_AGE // DAY} days old", []).append(name)
        elif protection.health in _UNSAVED:
            reasons.setdefault(_UNSAVED[protection.health], []).append(name)
    for reason, names in reasons.items():
        if names:
            yield Problem(
                kind="volume-snapshot",
                subject=reason,
                name=listed(set(names)),
                severity="warning",
                label="No recent snapshot",
                detail=f"{reason}, so data would be lost with its disk",
                fix=f"run 'swarmpy snapshot {'create' if settings else 'configure'}'",
                link="volumes",
            )
