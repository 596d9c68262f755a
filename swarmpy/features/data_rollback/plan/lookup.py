"""Finds the release whose snapshot is meant by `--to N`, by a plain `--data`, or by `service restore`."""

from itertools import pairwise

from swarmpy.features.stacks.plan.releases import undo
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.objects import Release, Service
from swarmpy.plan.releases import data, history
from swarmpy.state.cluster_state import ClusterState


class InDoubtError(FailedPrecondition):
    """No snapshot fits the request, or several do. The API adds a list of the stack's snapshots."""


def after(state: ClusterState, target: Release) -> Release:
    """Return the next release that may have changed the data of `target`. Raises InDoubtError."""
    later = (one for one in history.releases_of(state, target.stack) if one.number >= target.number)
    for last, item in pairwise(later):
        # Releases that changed nothing also leave gaps in the numbers.
        if item.number > last.number + 1 and item.changed:
            raise InDoubtError(f"release {last.number + 1} has expired")
        if data.may_change_data(state, item):
            return item
    raise InDoubtError(f"no release after {target.number} has changed an image or run a job")


def last_change(now: int, state: ClusterState, stack: str) -> Release:
    """Return the last release that ran a new image or a job. Raises InDoubtError.

    If that release ends a series of failed releases, return the first of the series.
    """
    changes = [one for one in history.releases_of(state, stack) if one.source != "rollback" and one.changed]
    last = next((item for item in reversed(changes) if data.has_run(state, item)), None)
    if last is None:
        raise InDoubtError(f"no release of stack {stack} has changed an image or run a job")
    later = [item for item in changes if item.number > last.number and not item.data]
    if later and any(item.state == "succeeded" for item in (last, *later)):
        raise InDoubtError(f"release {later[-1].number} ran no job and no new image, so it needs no --data")
    return _recent(now, state, last)


def last_image(now: int, state: ClusterState, service: Service) -> Release:
    """Like `last_change`, for the last release that gave the service a new image.

    A release that only brings the previous image back, as `service rollback` does, is skipped, because the
    data was already migrated before it.
    """
    found, image = None, ""
    doubt = f"service {service.name} has no checkpoint, and no release has changed its image"
    for release in history.releases_of(state, history.stack_of(service)):
        if release.has_replaced_data:
            found, image = None, ""
            doubt = f"release {release.number} has returned to a snapshot already"
        if not data.has_run(state, release):
            continue
        for old, new in data.changes(state, release):
            if old and new.name == service.name and new.image not in (old.image, image):
                found, image = release, old.image
    if found is None:
        raise InDoubtError(doubt)
    return _recent(now, state, found)


def _recent(now: int, state: ClusterState, last: Release) -> Release:
    first = undo.first_failure(state, last)
    if now - first.created_at > undo.MAX_DEFAULT_AGE:
        raise InDoubtError(f"release {first.number} is over a day old")
    return first
