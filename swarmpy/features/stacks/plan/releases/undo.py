"""The snapshot that undoes a release: its record, and the commands that are printed for it."""

import shlex
from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.features.stacks.plan.releases import coverage
from swarmpy.model.objects import Release, Task
from swarmpy.plan.levels import gate_is_open
from swarmpy.plan.problem_types import DAY
from swarmpy.plan.releases import data, history
from swarmpy.plan.volumes import saved
from swarmpy.plan.volumes.data import is_database
from swarmpy.plan.volumes.saved import return_command
from swarmpy.state.cluster_state import ClusterState

MAX_DEFAULT_AGE = DAY
"""A restore of data older than this (ns) needs the user to name the snapshot or the release."""


def with_snapshot(now: int, state: ClusterState, release: Release) -> Release:
    """Return a release that is about to change its stack, with the snapshot that was taken for it."""
    if release.snapshot or not gate_is_open(state):
        return release
    for run in reversed(saved.history(state, scoped=True)):
        is_own = run.scope and (run.scope.stack, run.scope.release) == (release.stack, release.number)
        stored = {(one.name, one.node_id) for one in run.volumes if one.taken_at and not one.error}
        if is_own and stored and not release.data and run.created_at >= now - data.MAX_LEAD:
            obstacle = coverage.why_not_undoable(state, release.stack, stored, now)
            return replace(release, snapshot=run.id, lacks_data=bool(obstacle))
    return replace(release, snapshot="")


def command(state: ClusterState, release: Release) -> str:
    """Return the command that restores code and data to just before the release, or "" if there is none."""
    if release.lacks_data or not saved.repositories(state):
        return ""
    if release.snapshot is None and (last := history.predecessor(state, release)):
        return by_release(release.stack, last.number)
    return return_command(release.stack, release.snapshot) if release.snapshot else ""


def by_release(stack: str, number: int, names: tuple[str, ...] = ()) -> str:
    """Return a rollback command that names the release `number`, for when no snapshot ID is known yet.

    That command looks up the snapshot that follows the release.
    """
    return shlex.join(("swarmpy", "stack", "rollback", "--data", "--to", str(number), stack, *names))


def first_failure(state: ClusterState, release: Release) -> Release:
    """Return the release that begins this one's series of failures, or else this one."""
    if release.state == "succeeded":
        return release
    return data.unrepaired_failure(state, release.stack, release.number) or release


def before_release(state: ClusterState, stack: str, snapshot_id: str) -> Iterator[str]:
    """Yield the undo commands that a deployment prints with its snapshot.

    After a failed release, the new snapshot includes that release's damage. The command for the snapshot from
    before the failure is then printed too or, if the failure is recent, in its place.
    """
    own = return_command(stack, snapshot_id)
    failure = data.unrepaired_failure(state, stack)
    if not (history.latest(state, stack) or history.service_names(state, stack)):
        yield f"to get the data from before this release back: {own}"
    elif failure is None or not (earlier := command(state, failure)):
        yield f"to undo this release with its data: {own}"
    elif state.at - failure.created_at > MAX_DEFAULT_AGE:
        yield f"to undo this release with its data, as of {saved.short_time(state.at)}: {own}"
        when = saved.short_time(failure.created_at)
        yield f"to return to before release {failure.number}, which has failed, as of {when}: {earlier}"
    else:
        yield f"to return to before release {failure.number}, which has failed: {earlier}"


def _started_tasks(state: ClusterState, release: Release) -> Iterator[Task]:
    for service in filter(None, map(state.service_named, release.changed)):
        for task in state.tasks_of(service.id):
            if task.created_at >= release.created_at and task.status.container_id and not task.run_state:
                yield task


def jobs_run(state: ClusterState, release: Release) -> list[str]:
    """Return the names of the release's jobs of which a task has started."""
    return sorted({task.service_name for task in _started_tasks(state, release) if task.job})


def advice(state: ClusterState, release: Release, now: int = 0) -> str:
    """Return how the release may have migrated the stack's data, with the command that undoes it, or "".

    `now` is the time at which the advice is shown, by default the time of the state.
    """
    own = command(state, release)
    first = first_failure(state, release)
    if release.data or not (earlier := command(state, first)):
        return ""
    if first.id != release.id:
        text = (
            f"release {first.number} failed earlier, and may have damaged the data: '{earlier}' brings back "
            "the data from before that"
        )
        if (now or state.at) - first.created_at > MAX_DEFAULT_AGE:
            text += f", as of {saved.short_time(first.created_at)}"
            if own and data.has_run(state, release):
                text += f", and '{own}' that of {saved.short_time(release.created_at)}"
        return text
    if jobs := ", ".join(jobs_run(state, release)):
        return f"job {jobs} has run, which a rollback does not undo: '{own}' brings the data back too"
    members = filter(None, map(state.service_named, history.service_names(state, release.stack)))
    has_database = any(is_database(task) for service in members for task in state.tasks_of(service.id))
    is_risky = data.may_change_data(state, release) and not release.was_undone
    if is_risky and any(_started_tasks(state, release)):
        if has_database:
            return f"if it has migrated the database, '{own}' brings the data back too"
        if history.predecessor(state, release) is None:
            return f"it may have changed the data: '{own}' brings that back"
    return ""
