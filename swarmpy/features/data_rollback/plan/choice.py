"""What a return to a snapshot does: which code it runs, and which volumes it replaces or leaves."""

import dataclasses
from collections.abc import Collection, Iterator, Sequence, Set

from msgspec.structs import replace

from swarmpy.features.data_rollback.plan.lookup import InDoubtError
from swarmpy.features.snapshots.plan.moments import Entries, Moment, snapshot_of
from swarmpy.features.stacks.plan.deploy import Step
from swarmpy.features.stacks.plan.releases import coverage, held, run_once, variables
from swarmpy.model.commands import RemoveService
from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.objects import Release, ReleaseData, ReleaseSpec, Service, StoredValue, VolumeRestore
from swarmpy.model.specs import service_view
from swarmpy.model.storage import noun_of
from swarmpy.plan.levels import gate_is_open
from swarmpy.plan.nodes.status import is_active, is_reachable
from swarmpy.plan.orchestrator.slots import service_slots
from swarmpy.plan.releases import data, history, local_copies, specs
from swarmpy.plan.volume_lifecycle import sources
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.plan.volumes.saved import Key, return_command, short_time
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState


@dataclasses.dataclass(slots=True)
class Choice:
    """The volumes to restore, and in `left` the names of the other volumes, each with the reason."""

    restores: list[VolumeRestore] = dataclasses.field(default_factory=list)
    left: dict[str, str] = dataclasses.field(default_factory=dict)
    snapshot: str = ""


def code_of(state: ClusterState, stack: str, moment: Moment) -> tuple[ClusterState, Release]:
    """Return the snapshot's release, and a state that has it. Raises ClusterError.

    A snapshot from before the stack's first release has no code, so the present code stays.
    """
    state, release = moment.with_release(state)
    present = present_number(state, stack)
    scope = moment.manifest.scope
    if (
        release is None
        and scope
        and (scope.stack, scope.release) == (stack, history.first_number(state, stack))
    ):
        return state, history.numbered(state, stack, present)
    problem = f"the release of {short_time(moment.taken_at)} is not on record"
    if release is not None:
        pushed = (spec for spec in history.specs_of(state, release).values() if spec.pushed_image)
        if not (pruned := {spec.name for spec in pushed if spec.pushed_image not in state.images}):
            return state, release
        problem = f"the image that {listed(pruned)} had in release {release.number} was pruned"
    raise _only_data(state, stack, moment, problem)


def _only_data(
    state: ClusterState, stack: str, moment: Moment, problem: str, named: Collection[str] = ()
) -> FailedPrecondition:
    """Return the error for a snapshot whose code cannot be restored. It advises restoring only the data."""
    command = return_command(stack, moment.id or "ID", (*named, "--to", str(present_number(state, stack))))
    return FailedPrecondition(
        f"{problem}, so nothing was changed. If the present code can read the data of that time, return the "
        f"data alone with '{command}'"
    )


def present_number(state: ClusterState, stack: str) -> int:
    """Return the number of the stack's last release whose specs are on record."""
    return max((item.number for item in history.releases_of(state, stack) if item.specs), default=0)


def without_failures(state: ClusterState, target: Release) -> tuple[ClusterState, Release, list[str]]:
    """Return the release as it really ran, with a state that has it, and notes on what was substituted.

    This starts from `held.as_it_ran`. Each service that failed in the release gets its last spec that did not
    fail, because a release records the spec that it asked for, even if the service then rolled back.
    """
    state, target, waited = held.as_it_ran(state, target)
    notes = list(waited.values())
    kept = history.specs_of(state, target)
    for name in sorted(kept.keys() & set(target.failed)):
        versions = reversed(history.versions_of(state, target.stack, name))
        earlier = ((one, spec) for one, spec in versions if one.number < target.number)
        good = ((one, spec) for one, spec in earlier if name not in (*one.failed, *one.held))
        release, spec = next(good, (target, kept[name]))
        if spec.id != kept[name].id and not data.is_unscheduled_job(service_view(specs.text_of(spec))):
            target = held.with_spec(state, target, name, spec.id, release)
            notes.append(
                f"service {name} failed in release {target.number}, so it returns to release {release.number}"
            )
    return state, target, notes


def choose_volumes(
    state: ClusterState, stack: str, moment: Moment, named: Collection[str], checkouts: Set[Key] = frozenset()
) -> Choice:
    """Decide on each volume of the stack. `checkouts` are the folders with a `.git`. Raises ClusterError."""
    entries = moment.entries
    stored = {name for name, _ in entries}
    when = short_time(moment.taken_at)
    if unknown := set(named) - stored:
        text = f"the snapshot of {when} has no volume {listed(unknown)}: it has {listed(stored)}"
        raise InvalidArgument(_with_advice(moment, text))
    present = coverage.of_stack(state, stack, entries.keys())
    present |= {key: dataclasses.replace(present[key], has_project=True) for key in checkouts}
    is_undo = bool(_undone_return(moment))
    reason = coverage.obstacle(state, present, entries.keys(), moment.taken_at, is_undo=is_undo)
    if reason and not named:
        text = (
            f"not all of the data can go back to {when}: {reason}. Nothing was changed. To return only "
            f"some of the data, add one or more of these names to the command: {', '.join(sorted(stored))}"
        )
        raise FailedPrecondition(_with_advice(moment, text))
    choice = Choice()
    chosen = {}
    for key, entry in sorted(entries.items()):
        if named and entry.name not in named:
            choice.left[entry.name] = "it is not named"
        elif not named and present[key].stays:
            choice.left[entry.name] = present[key].stays
        else:
            chosen[key] = entry
    for name, _ in (key for key in present if key not in entries):
        choice.left.setdefault(name, "it is not in the snapshot")
    if not chosen:
        reasons = "".join(f"; {name}: {reason}" for name, reason in choice.left.items())
        raise FailedPrecondition(f"no volume would go back{reasons}. Name one, or leave out --data")
    choice.snapshot = snapshot_of(chosen)
    if not choice.snapshot:
        raise InDoubtError(f"no snapshot of about {when} has all the volumes")
    choice.restores = restores_of(state, chosen)
    return choice


def _undone_return(moment: Moment) -> int:
    """If the snapshot has the data that a restore replaced, return that restore's release number, else 0."""
    scope = moment.manifest.scope
    return scope.release if scope and scope.reason == "replaced" else 0


def check_code_fits(state: ClusterState, stack: str, moment: Moment, named: Collection[str]) -> None:
    """Refuse to undo a partial restore if a later release may have migrated the stack's other data.

    The whole stack would get its earlier code, which may not read that other data. Raises FailedPrecondition.
    """
    number = _undone_return(moment)
    if not number or (moment.manifest.scope and moment.manifest.scope.stack):
        return
    names = {name for name, _ in moment.entries}
    has_changed = data.has_changed_other_data(state, stack, number, names)
    if has_changed and not coverage.is_whole(state, stack, moment.entries.keys()):
        problem = (
            f"the snapshot has only {listed(names)}, and a later release may have migrated the other data"
        )
        raise _only_data(state, stack, moment, problem, named)


def restores_of(state: ClusterState, entries: Entries) -> list[VolumeRestore]:
    """Return the restores of the entries, on the nodes that have their volumes now. Raises ClusterError."""
    restores = []
    for (name, node_id), entry in sorted(entries.items()):
        _check_node(state, name, node_id)
        _check_writers(state, name, node_id)
        if entry.copy and node_id != entry.node_id:
            raise FailedPrecondition(local_copies.only_in_place(state, entry))
        restores.append(replace(sources.restore_from(entry, ""), name=name, target=node_id))
    return restores


def release_data(state: ClusterState, key: str, chosen: Choice, *, skips_snapshot: bool) -> ReleaseData:
    """Return the data of the release with the ID `key`."""
    restores = tuple(replace(one, id=key) for one in chosen.restores)
    snapshot = chosen.snapshot if gate_is_open(state) else ""
    return ReleaseData(volumes=restores, skips_snapshot=skips_snapshot, snapshot=snapshot)


def saved_values(state: ClusterState, moment: Moment, target: Release) -> tuple[StoredValue, ...]:
    """Return the variables' values that `target` had according to its snapshot, and that the state lacks."""
    if moment.saved is None or moment.saved.release.id != target.id or not gate_is_open(state):
        return ()
    known = variables.values_of(state, target)
    keys = {one.key for one in moment.saved.values}  # none if the stack was not followed then
    added = (replace(one, value=None) for one in known if keys and one.key not in keys)
    return (*(one for one in moment.saved.values if one not in known), *added)


def _with_advice(moment: Moment, text: str) -> str:
    return f"{text}. {moment.advice}" if moment.advice else text


def _check_node(state: ClusterState, name: str, node_id: str) -> None:
    where = f"volume {name} is on node {node_name(state, node_id)}"
    if (node := state.nodes.get(node_id)) is None or not is_reachable(node):
        raise FailedPrecondition(
            f"{where}, which is down: wait for it, or first run 'swarmpy snapshot restore {name}'"
        )
    if not is_active(node):
        raise FailedPrecondition(f"{where}, where no task could start again: set the node to active first")


def _check_writers(state: ClusterState, name: str, node_id: str) -> None:
    """Refuse if a running container that is not a task can write to the volume.

    The node would refuse too, but only when it replaces the data, after the services have stopped.
    """
    own = {name, coverage.folder_of(state, (name, node_id))} - {""}
    for writer in state.nodes[node_id].description.foreign_writers:
        if writer.source in own:
            raise FailedPrecondition(
                f"container {writer.container} on node {node_name(state, node_id)} can write to "
                f"{noun_of(name)} {name}, so nothing was changed: run 'docker stop {writer.container}' "
                "there, and try again in a few seconds"
            )


def with_stopped_jobs(
    state: ClusterState, target: Release, time: int, steps: Sequence[Step]
) -> Iterator[Step]:
    """Yield the steps, and remove each unfinished job that is newer than the data of `time`.

    Such a job would migrate the restored data. The other steps ignore dependencies: their services start in
    the order in which the rollback lets them run again, and wait for no job.
    """
    kept = history.specs_of(state, target)
    for step in steps:
        job = state.service_named(step.name) if (step.kind, step.action) == ("service", "keep") else None
        is_later = job and (
            _is_later_job(state, target, job, kept.get(job.name))
            or (data.is_unscheduled_job(job.view) and job.last_execution > time)
        )
        if job and is_later and any(slot.live for slot in service_slots(state, job)):
            note = "it has not finished, and would run on the restored data"
            yield Step("service", job.name, "remove", job.id, RemoveService(service=job.id), notes=(note,))
        else:
            yield dataclasses.replace(step, ignores_dependencies=True)


def _is_later_job(state: ClusterState, target: Release, service: Service, kept: ReleaseSpec | None) -> bool:
    """Return whether a service that the rollback leaves unchanged is newer than the release `target`.

    That is so if `target` lacks the service, or has it as a one-time job with another spec (`kept`). Other
    services are not compared, because the stack's settings can make their specs differ.
    """
    if kept is None:
        return True
    is_job = run_once.runs_once(state, target, service_view(specs.text_of(kept)))
    return is_job and specs.of_service(state, service).id != kept.id
