"""Which releases a stack's history keeps."""

from itertools import pairwise

from swarmpy.features.stacks.plan.releases import rollback, variables
from swarmpy.model.objects import Release
from swarmpy.plan.lookup.stacks import is_followed
from swarmpy.plan.releases import data, history
from swarmpy.state.cluster_state import ClusterState


def is_empty(state: ClusterState, release: Release) -> bool:
    """Return whether the release is for a commit that changed nothing, and so only records what runs."""
    has_steps = release.applied or release.steps
    return history.is_pushed(state, release) and not has_steps and release.state in ("running", "succeeded")


def expired(state: ClusterState, stack: str) -> list[Release]:
    """Return the releases to delete.

    Empty releases do not count toward the limit. Of several empty ones in a row, only the last is kept.
    """
    releases = history.releases_of(state, stack)
    repeated = [
        item
        for item, following in pairwise(releases)
        if is_empty(state, item)
        and is_empty(state, following)
        and (following.state, following.specs) == ("succeeded", item.specs)
    ]
    counted = [item for item in releases if not is_empty(state, item)]
    limit = history.limit(state)
    if len(counted) <= limit:
        return repeated
    needed = _needed(state, releases)
    old = [item for item in releases if item.number < counted[-limit].number and item.id not in needed]
    return [*repeated, *old]


def _needed(state: ClusterState, releases: list[Release]) -> set[str]:
    """Return the IDs of the releases that are kept beyond the limit.

    Those are the releases that a rollback would return to, and the releases that record their commits and
    variables.
    """
    latest = releases[-1]
    automatic = history.last_successful(state, latest.stack, latest.number)
    targets = [automatic, rollback.default_target(state, latest)]
    if automatic is not None and latest.atomic and latest.state == "running":  # it may yet be undone
        targets.append(rollback.default_target(state, automatic))
    if first := data.unrepaired_failure(state, latest.stack):
        targets += [first, history.predecessor(state, first)]
    if (last := history.last_return(state, latest.stack)) and state.at < last.created_at + data.LIFETIME:
        targets.append(last)  # it names the snapshot of the data that it replaced
    kept = [latest, *filter(None, targets)]
    changes = (variables.first_changes(state, item.stack, item.number) for item in kept)
    with_values = [release for by_key in changes for _, release in by_key.values()]
    baselines = [history.baseline(state, item) for item in kept if is_followed(state, latest.stack)]
    return {item.id for item in (*kept, *baselines, *with_values) if item}
