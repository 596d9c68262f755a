"""Which releases may have changed their stack's data."""

from collections.abc import Container, Iterator

from swarmpy.model.labels import cron
from swarmpy.model.objects import Release, ReleaseSpec
from swarmpy.model.specs import SECOND, ServiceSpec, service_view
from swarmpy.plan.problem_types import DAY
from swarmpy.plan.releases import history, specs
from swarmpy.state.cluster_state import ClusterState

MAX_LEAD = 120 * SECOND
"""A snapshot that is older than its release by more than this belongs to an earlier attempt."""
LIFETIME = 7 * DAY
"""How long the snapshot that undoes a release or a command is kept."""


def is_unscheduled_job(spec: ServiceSpec) -> bool:
    """Return whether the spec is that of a job that runs when it is deployed."""
    return spec.is_job and cron.LABEL not in spec.labels


def changes(state: ClusterState, release: Release) -> Iterator[tuple[ReleaseSpec | None, ReleaseSpec]]:
    """Yield the old and the new spec of each service that the release has created or updated."""
    last = history.predecessor(state, release)
    old = history.specs_of(state, last) if last else {}
    for name, spec in history.specs_of(state, release).items():
        if name in release.changed:
            yield old.get(name), spec


def may_change_data(state: ClusterState, release: Release) -> bool:
    """Return whether the release has changed an image, run a job or replaced data. A snapshot precedes it."""
    if release.data is not None:
        return release.has_replaced_data
    if not release.specs:
        return bool(release.changed)
    return any(
        old is None or old.image != new.image or is_unscheduled_job(service_view(specs.text_of(new)))
        for old, new in changes(state, release)
    )


def has_run(state: ClusterState, release: Release) -> bool:
    """Return whether the release has started new code: a job or an image, other than by a rollback."""
    if release.source == "rollback" or release.data or release.started_nothing:
        return False
    return may_change_data(state, release)


def has_changed_other_data(state: ClusterState, stack: str, number: int, names: Container[str]) -> bool:
    """Return whether a release after `number` may have changed data outside the volumes `names`."""
    for release in (one for one in history.releases_of(state, stack) if one.number > number):
        replaced = release.data.volumes if release.data and release.has_replaced_data else ()
        if has_run(state, release) or any(one.name not in names for one in replaced):
            return True
    return False


def unrepaired_failure(state: ClusterState, stack: str, before: int | None = None) -> Release | None:
    """Return the first release in the stack's latest series of releases that ran new code and failed.

    Only a release that a snapshot can undo is returned. The snapshots before the later releases of the series
    may contain its damage. A return to a snapshot ends the series. A rollback of code does not, because it
    repairs no data.
    """
    first = None
    for item in reversed(history.releases_of(state, stack)):
        if before is not None and item.number >= before:
            continue
        if item.has_replaced_data or not (item.snapshot or history.predecessor(state, item)):
            break
        if has_run(state, item) and not item.was_undone:
            if item.state == "succeeded":
                break
            if item.snapshot != "" and state.at < item.created_at + LIFETIME:
                first = item
    return first
