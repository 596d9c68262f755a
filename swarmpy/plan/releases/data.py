"""What a stack's releases may have done to its data, and the command that takes that back."""

import shlex
from collections.abc import Collection, Iterator

from swarmpy.model import databases
from swarmpy.model.images import repository_of
from swarmpy.model.labels import cron
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import BindSource, Release, ReleaseSpec, Service, Task, Volume
from swarmpy.model.specs import SECOND, ServiceSpec, service_view
from swarmpy.plan.lookup import needs
from swarmpy.plan.problem_types import DAY
from swarmpy.plan.releases import coverage, history, specs
from swarmpy.plan.volumes.data import is_database
from swarmpy.plan.volumes.saved import Key, data_of, restore_command, volume_entries
from swarmpy.state.cluster_state import ClusterState

MAX_DEFAULT_AGE = DAY
"""Data returns to an earlier time than this (ns) only if the user names the release."""
MAX_LEAD = 120 * SECOND
"""A snapshot that is older than its release by more than this belongs to an earlier attempt."""


def is_unscheduled_job(spec: ServiceSpec) -> bool:
    """Return whether the spec is that of a job that runs when it is deployed."""
    return spec.is_job and cron.LABEL not in spec.labels


def predecessor(state: ClusterState, release: Release) -> Release | None:
    """Return the last release before this one whose specs are on record."""
    earlier = (item for item in history.releases_of(state, release.stack) if item.number < release.number)
    return max((item for item in earlier if item.specs), key=lambda item: item.number, default=None)


def _changes(state: ClusterState, release: Release) -> Iterator[tuple[ReleaseSpec | None, ReleaseSpec]]:
    """Yield the old and the new spec of each service that the release has created or updated."""
    last = predecessor(state, release)
    old = history.specs_of(state, last) if last else {}
    for name, spec in history.specs_of(state, release).items():
        if name in release.changed:
            yield old.get(name), spec


def _view(spec: ReleaseSpec) -> ServiceSpec:
    return service_view(specs.text_of(spec))


def may_change_data(state: ClusterState, release: Release) -> bool:
    """Return whether the release has changed an image, run a job or replaced data. A snapshot precedes it."""
    if release.data is not None:
        return release.data.phase == "done"
    if not release.specs:
        return bool(release.changed)
    return any(
        old is None or old.image != new.image or is_unscheduled_job(_view(new))
        for old, new in _changes(state, release)
    )


def _started_tasks(state: ClusterState, release: Release) -> Iterator[Task]:
    for service in filter(None, map(state.service_named, release.changed)):
        for task in state.tasks_of(service.id):
            if task.created_at >= release.created_at and task.status.container_id and not task.run_state:
                yield task


def jobs_run(state: ClusterState, release: Release) -> list[str]:
    """Return the names of the release's jobs of which a task has started."""
    return sorted({task.service_name for task in _started_tasks(state, release) if task.job})


def ran_on_data(state: ClusterState, release: Release) -> bool:
    """Return whether the release has started a job, or a new image that can reach the stack's data."""
    if release.source == "rollback" or release.started_nothing:
        return False
    if not release.specs:
        return bool(release.changed)
    for old, new in _changes(state, release):
        if is_unscheduled_job(_view(new)):
            return True
        if (old is None or old.image != new.image) and _reaches_data(state, release, new.name):
            return True
    return False


def _reaches_data(state: ClusterState, release: Release, name: str) -> bool:
    """Return whether the service has data, or may call one that has. Any may call its stack's database."""
    images = (spec.image for spec in history.specs_of(state, release).values())
    if any(databases.of_image(repository_of(image)) for image in images):
        return True
    if (service := state.service_named(name)) is None:
        return True  # it was removed, so what it called is unknown
    return bool(data_of(state, {name, *(other.name for other in needs.needed(state, service))}))


def unrepaired_failure(state: ClusterState, stack: str, before: int | None = None) -> Release | None:
    """Return the first of the last releases that ran on the data and did not succeed, if there are any.

    The snapshots before the others may have its damage. A release that succeeded on the data ends the series,
    and so does a rollback with data. A rollback of code repairs nothing, so it does not.
    """
    first = None
    for item in reversed(history.releases_of(state, stack)):
        if before is not None and item.number >= before:
            continue
        if item.data and item.data.phase == "done":
            break
        if predecessor(state, item) is None and (item.state == "succeeded" or not _found_data(state, item)):
            break
        if ran_on_data(state, item):
            if item.state == "succeeded":
                break
            first = item
    return first


def _found_data(state: ClusterState, release: Release) -> bool:
    """Return whether the release is its stack's first, and began on existing data, as after `stack rm`."""
    if release.number != history.first_number(state, release.stack) or release.source == "existing":
        return False
    if _snapshots_before(state, release):
        return True
    used = coverage.of_stack(state, release.stack).values()
    return any(0 < one.since < release.created_at - MAX_LEAD for one in used)


def _snapshots_before(state: ClusterState, release: Release) -> dict[Key, str]:
    """Return by volume the ID of the snapshot before the release, while the cluster state has that."""
    found: dict[Key, str] = {}
    wanted = release.stack, release.number
    for run in sorted(state.snapshots, key=lambda one: one.created_at):
        is_own = run.precedes_release and run.scope and (run.scope.stack, run.scope.release) == wanted
        if is_own and run.created_at >= release.created_at - MAX_LEAD:
            found |= {
                (one.name, one.node_id): run.id for one in run.volumes if one.taken_at and not one.error
            }
    return found


def restore_advice(state: ClusterState, release: Release) -> str:
    """Return how to get the data from before a stack's first release, or "" if there is none.

    No rollback does that, because there is no code to return to.
    """
    if state.cluster is None or state.cluster.snapshots is None:
        return ""
    if predecessor(state, release) is not None or not _found_data(state, release):
        return ""
    found = sorted(_snapshots_before(state, release).items())
    commands = [f"'{restore_command(state, key, run_id, overwrite=True)}'" for key, run_id in found]
    goal = f"to get back the data from before release {release.number}"
    if not commands:
        return f"{goal}, restore a snapshot of that time in 'swarmpy snapshot ls'"
    return f"{goal}, run {' and '.join(commands)}"


def first_failure(state: ClusterState, release: Release) -> Release:
    """Return the release that begins this one's series of failures, or else this one."""
    if release.state == "succeeded":
        return release
    return unrepaired_failure(state, release.stack, release.number) or release


def undo_command(state: ClusterState, release: Release) -> str:
    """Return the command that returns code and data to just before the release, or "" for the first."""
    if (last := predecessor(state, release)) is None:
        return ""
    return shlex.join(["swarmpy", "stack", "rollback", "--data", "--to", str(last.number), release.stack])


def is_undoable(state: ClusterState, release: Release) -> bool:
    """Return whether `undo_command` works, as far as the cluster state tells."""
    if predecessor(state, release) is None or state.cluster is None or state.cluster.snapshots is None:
        return False
    return not coverage.why_not_undoable(state, release.stack, _stored(state, release), release.created_at)


def _stored(state: ClusterState, release: Release) -> set[Key]:
    """Return the volumes in the snapshot before the release. Once that has left the cluster state, they are
    taken to be those that snapshots store now.
    """
    scoped = (run for run in state.snapshots if run.scope and run.scope.stack == release.stack)
    runs = [run for run in scoped if run.scope and run.scope.release == release.number and run.volumes]
    if runs:
        entries = [entry for run in runs for entry in run.volumes]
    else:
        keys = data_of(state, history.service_names(state, release.stack))
        entries = [entry for key, entry in volume_entries(state).items() if key in keys and not entry.retired]
    return {(entry.name, entry.node_id) for entry in entries if entry.taken_at and not entry.error}


def way_back(state: ClusterState, release: Release, now: int = 0) -> str:
    """Return how the release may have migrated the stack's data, with the way back. Otherwise "".

    `now` is the time at which that is shown, by default the state's.
    """
    command = undo_command(state, release)
    first = first_failure(state, release)
    if release.data:
        return ""
    if not is_undoable(state, first):
        return _way_back_without_code(state, first, release, now or state.at)
    members = filter(None, map(state.service_named, history.service_names(state, release.stack)))
    tasks = [task for service in members for task in state.tasks_of(service.id)]
    if first.id != release.id:
        advice = (
            f"release {first.number} failed earlier, and may have damaged the data: "
            f"'{undo_command(state, first)}' brings back the data from before that"
        )
        if (now or state.at) - first.created_at > MAX_DEFAULT_AGE:
            advice += ", which is over a day old"
            if ran_on_data(state, release) and is_undoable(state, release):
                advice += f", and '{command}' undoes only release {release.number}"
        return advice
    if jobs := ", ".join(jobs_run(state, release)):
        return f"job {jobs} has run, which a rollback does not undo: '{command}' brings the data back too"
    if (
        any(map(is_database, tasks))
        and any(_started_tasks(state, release))
        and may_change_data(state, release)
    ):
        return f"if it has migrated the database, '{command}' brings the data back too"
    return ""


def _way_back_without_code(state: ClusterState, first: Release, release: Release, now: int) -> str:
    """Return `way_back` for a series of failures that begins with the stack's first release."""
    if not (advice := restore_advice(state, first)):
        return ""
    if first.id != release.id:
        advice = f"release {first.number} failed earlier, and may have damaged the data: {advice}"
        if now - first.created_at > MAX_DEFAULT_AGE:
            advice += "; that data is over a day old"
        return advice
    if jobs := ", ".join(jobs_run(state, release)):
        return f"job {jobs} has run: {advice}"
    if any(_started_tasks(state, release)) and ran_on_data(state, release):
        return f"it may have changed the data: {advice}"
    return ""


def is_undone(state: ClusterState, job: Service) -> bool:
    """Return whether a rollback or a restore has returned the job's data to before its last run."""
    releases = history.releases_of(state, history.stack_of(job))
    rollbacks = [item for item in releases if item.data and item.data.phase == "done"]
    if not rollbacks or rollbacks[-1].created_at < job.last_execution:
        return _was_restored(state, job, job.last_execution)
    volumes = rollbacks[-1].data.volumes if rollbacks[-1].data else ()
    if volumes and all(0 < one.taken_at < job.last_execution for one in volumes):
        return True  # with --at, the data may be older than the release
    by_number = {item.number: item for item in releases}
    restored = by_number.get(rollbacks[-1].restores)
    while restored is not None and restored in rollbacks and job.name not in restored.changed:
        restored = by_number.get(restored.restores)  # a rollback also records the jobs that it did not run
    is_rolled_back = restored is None or specs.of_service(state, job).id not in restored.specs
    return is_rolled_back or _was_restored(state, job, rollbacks[-1].created_at)


def _was_restored(state: ClusterState, job: Service, since: int) -> bool:
    """Return whether the job, or a service that it depends on, has since got data from before its run."""
    services = needs.closure(job, lambda one: needs.declared(state, one))
    if not services:
        services = [one for one in needs.needed(state, job) if any(map(is_database, state.tasks_of(one.id)))]
    names = {job.name, *(service.name for service in services)}
    ends = (task.status.at for task in state.tasks_of(job.id) if task.status.state == TaskState.COMPLETE)
    ended_at = max([job.last_execution, *ends])
    copies: list[Volume | BindSource] = [*state.volumes, *state.bind_sources]
    used = (one for one in copies if any(user.service in names for user in one.users))
    restores = filter(None, (one.last_restore for one in used))
    return any(one.at > since and one.taken_at < ended_at for one in restores)


def changes_since(state: ClusterState, services: Collection[str], time: int) -> Iterator[str]:
    """Yield a line for each later release with which the services' data of that time may not match."""
    found = filter(None, map(state.service_named, services))
    for stack in sorted(set(filter(None, map(history.stack_of, found)))):
        for release in (item for item in history.releases_of(state, stack) if item.created_at > time):
            if deeds := " and ".join(_deeds(state, release, services)):
                yield f"release {release.number} of stack {stack} is newer than this data, and {deeds}"


def _deeds(state: ClusterState, release: Release, services: Collection[str]) -> Iterator[str]:
    for old, new in _changes(state, release):
        if is_unscheduled_job(_view(new)):
            yield f"ran job {new.name}"
        elif old is not None and new.name in services and (names := _lasting_changes(state, release, new)):
            yield f"changed {', '.join(sorted(names))} of service {new.name}"


def _lasting_changes(state: ClusterState, release: Release, new: ReleaseSpec) -> set[str]:
    """Return the variables and secrets to which the release gave the values that the service has now.

    A service that failed a release may have rolled itself back, so the version before that counts too.
    """
    names = None
    for earlier, spec in reversed(history.versions_of(state, release.stack, new.name)):
        if earlier.number < release.number:
            differing = _differing(_view(spec), _view(new))
            names = differing if names is None else names & differing
            if new.name not in earlier.failed:
                break
    service = state.service_named(new.name)
    return (names or set()) - (_differing(_view(new), service.view) if service else set())


def _differing(one: ServiceSpec, other: ServiceSpec) -> set[str]:
    before, after = one.task_template.container, other.task_template.container
    names = {item.partition("=")[0] for item in set(before.env) ^ set(after.env)}
    return names | {item.name for item in set(before.files) ^ set(after.files) if item.kind == "secret"}
