"""Snapshots that failed, are overdue or suspended, and a repository that is damaged or keeps growing."""

from collections.abc import Iterator
from datetime import UTC, datetime
from functools import partial

from swarmpy.model.specs import SECOND
from swarmpy.plan.problem_types import EVENT_LIFETIME, Facts, Problem
from swarmpy.plan.volumes.waits import listed
lazy from swarmpy.features.snapshots.plan import status

MAX_DETAIL_LENGTH = 500
UPLOAD_GRACE = 300 * SECOND
"""How long the upload of a release's local copies may keep failing before that is a problem."""


def snapshot_problems(facts: Facts) -> Iterator[Problem]:
    """Yield at most one problem each for the snapshots, their verification, retention and credentials."""
    state = facts.state
    if state.cluster is None or (settings := state.cluster.snapshots) is None:
        return
    problem = partial(Problem, kind="snapshot", name="Snapshots", link="volumes", delay=0)
    last = status.latest(state)
    complete = status.last_complete(state)
    overdue = status.is_overdue(facts.wall, state)
    errors = last.errors if last is not None and not settings.suspended else ()
    if last is not None and last.restic_id and status.accepts_partial(state):
        of_volumes = {(one.node_id, one.error) for one in last.volumes if one.error}
        errors = errors[
            : max(len(errors) - len(of_volumes), 0)
        ]  # The volumes' errors come last, and are reported by volume.
    if errors or overdue or settings.suspended:
        failure = (
            last is not None and errors and ("Snapshot partial" if last.restic_id else "Snapshot failed")
        )
        good = (
            f"the last complete one is from {_time(complete.started_at)}" if complete else "none is complete"
        )
        command = "configure --resume" if settings.suspended else "create"
        yield problem(
            subject="schedule",
            severity="critical" if overdue else "warning",
            label="Snapshots suspended" if settings.suspended else failure or "Snapshot overdue",
            detail="; ".join((good, *errors))[:MAX_DETAIL_LENGTH],
            fix=f"see 'swarmpy volume ls' for the volumes, and run 'swarmpy snapshot {command}'",
        )
    if (check := status.latest(state, verify=True)) is not None and check.errors:
        yield problem(
            subject="verification",
            severity="critical",
            label="Verification failed",
            detail="; ".join(check.errors)[:MAX_DETAIL_LENGTH],
            fix="repair the repository or configure a new one, and run 'swarmpy snapshot verify'",
        )
    if (
        (cleanup := status.latest_retention(state)) is not None
        and cleanup.restic_id
        and cleanup.retention_error
    ):
        yield problem(
            subject="retention",
            severity="warning",
            label="Expired snapshots not removed",
            detail=cleanup.retention_error[:MAX_DETAIL_LENGTH],
            fix="check that the credentials may delete from the repository; the next snapshot tries again",
        )


def _time(instant: int) -> str:
    return f"{datetime.fromtimestamp(instant // SECOND, UTC):%Y-%m-%d %H:%M} UTC"


def lost_copies(facts: Facts) -> Iterator[Problem]:
    """Yield a problem for each snapshot of a release or of replaced data that is unstored or lost."""
    for run in facts.state.snapshots:
        is_recent = facts.now < run.updated_at + EVENT_LIFETIME
        if run.local_keys:
            occasion = "of replaced data" if run.is_of_replaced_data else "before a release"
            if run.errors and facts.wall > run.copied_at + UPLOAD_GRACE:
                yield Problem(
                    kind="snapshot",
                    subject=f"{run.id}/local",
                    name=listed({name for name, _ in run.local_keys}),
                    severity="warning",
                    label=f"Snapshot {occasion} not stored",
                    detail="; ".join(run.errors)[:MAX_DETAIL_LENGTH],
                    fix="remove the cause, and run 'swarmpy snapshot create'. A rollback can use the node's "
                    "local copy, which stays for a week or until the next release",
                    link="volumes",
                    delay=0,
                )
        elif run.precedes_release and run.copied_at and run.state == "failed" and is_recent:
            yield Problem(
                kind="snapshot",
                subject=run.id,
                name="Snapshots",
                severity="warning",
                label="Snapshot before a release failed",
                detail="; ".join(run.errors)[:MAX_DETAIL_LENGTH],
                fix="the data can go back only to an earlier one: see 'swarmpy snapshot ls'",
                link="volumes",
                delay=0,
                occurred_at=run.updated_at,
            )
