"""Which release a rollback with data returns to, from which snapshot, and which volumes it leaves."""

import dataclasses
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence, Set
from itertools import pairwise

from msgspec.structs import replace

from swarmpy.features.snapshots.plan.moments import Entries, Moment
from swarmpy.features.stacks.plan.deploy import Step
from swarmpy.features.stacks.plan.releases import held, rollback, run_once
from swarmpy.model.commands import RemoveService
from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.objects import Release, ReleaseSpec, Service, Snapshot, VolumeRestore
from swarmpy.model.snapshots import Manifest, ResticSnapshot
from swarmpy.model.specs import service_view
from swarmpy.plan.nodes.status import is_active, is_reachable
from swarmpy.plan.orchestrator.slots import service_slots
from swarmpy.plan.releases import coverage, data, history, specs
from swarmpy.plan.volume_lifecycle import sources
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.plan.volumes.recovery import age
from swarmpy.plan.volumes.saved import Key, short_time
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.changes import Delete
from swarmpy.state.cluster_state import ClusterState


@dataclasses.dataclass(slots=True)
class Choice:
    """The volumes that go back, and the names of the others, each with the reason."""

    restores: list[VolumeRestore] = dataclasses.field(default_factory=list)
    left: dict[str, str] = dataclasses.field(default_factory=dict)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Source:
    """The data to return to. `when` describes its time to users."""

    stack: str
    entries: Entries
    time: int
    when: str
    is_replaced: bool = False
    """Whether it is what an earlier rollback has replaced."""
    advice: str = ""
    """See `Moment.advice`."""


def source_before(state: ClusterState, following: Release, manifests: Sequence[Manifest]) -> Source:
    """Return the data from just before a release. `manifests` are those `preceding` it."""
    own = (entry for one in manifests for entry in one.own_volumes)
    return Source(
        stack=following.stack,
        entries={(entry.name, sources.holder_id(state, entry)): entry for entry in own},
        time=following.created_at,
        when=f"before release {following.number}",
        is_replaced=following.data is not None,
    )


def source_at(stack: str, moment: Moment) -> Source:
    """Return the data of a moment."""
    return Source(
        stack=stack,
        entries=moment.entries,
        time=moment.taken_at,
        when=f"of {short_time(moment.taken_at)}",
        advice=moment.advice,
    )


def release_at(
    state: ClusterState, current: Release, moment: Moment, number: int | None, named: Sequence[str]
) -> Release:
    """Return the release to run on a moment's data: `number`, or else its own. Raises ClusterError."""
    if number is not None:
        return rollback.choose_target(state, current, number)
    if moment.release is not None:
        return moment.release
    words = ("--at", moment.selector, "--to", str(present_number(state, current.stack)))
    raise FailedPrecondition(
        f"the release of {short_time(moment.taken_at)} has expired, so nothing was changed. If the present "
        f"code can read the data of that time, return the data alone with 'swarmpy stack rollback --data "
        f"{shlex.join((*words, current.stack, *named))}'"
    )


def present_number(state: ClusterState, stack: str) -> int:
    """Return the number of the stack's last release whose specs are on record."""
    return max((item.number for item in history.releases_of(state, stack) if item.specs), default=0)


def choose_releases(
    now: int, state: ClusterState, current: Release, number: int | None, named: Sequence[str] = ()
) -> tuple[Release, Release]:
    """Return the release to return to, and the later one whose snapshot has its data. Raises ClusterError."""
    releases = history.releases_of(state, current.stack)
    if number is None:
        return _default_releases(now, state, releases, named)
    target = rollback.choose_target(state, current, number)
    for last, item in pairwise(one for one in releases if one.number >= number):
        if item.number > last.number + 1 and item.changed:  # empty ones leave gaps too
            raise FailedPrecondition(
                f"release {last.number + 1} has expired, so the data of release {number} cannot be found: "
                "choose a later one, or a time with --at"
            )
        if data.may_change_data(state, item):
            return target, item
    raise FailedPrecondition(
        f"no release after {number} has changed an image or run a job: leave out --data, or choose a "
        "time with --at"
    )


def _default_releases(
    now: int, state: ClusterState, releases: list[Release], named: Sequence[str]
) -> tuple[Release, Release]:
    """Undo the last release, with the failed ones before it. If that may not be meant, list the choices."""
    changes = [item for item in releases if item.source != "rollback" and item.changed]
    last = next((item for item in reversed(changes) if _has_run(state, item)), None)
    first = data.first_failure(state, last) if last else None
    if last is None or first is None:
        raise FailedPrecondition(
            f"no release of stack {releases[-1].stack} has changed an image or run a job: leave out --data, "
            "or choose a time with --at"
        )
    if (target := data.predecessor(state, first)) is None:
        advice = data.restore_advice(state, first)
        raise FailedPrecondition(
            f"release {first.number} is the first of stack {first.stack} on record, so there is no earlier "
            f"code to return to: {advice or 'choose a time with --at'}"
        )
    later = [item for item in changes if item.number > last.number]
    undone = [first] if first.id == last.id else [first, last]
    choices = [_offer(now, state, item, named) for item in undone]
    if later and any(item.state == "succeeded" for item in (last, *later)):
        reason = f"release {later[-1].number} ran no job and no new image"
        choices.append(f"'swarmpy stack rollback {last.stack}' leaves the data as it is")
    elif now - first.created_at > data.MAX_DEFAULT_AGE:
        reason = f"release {first.number} is over a day old"
    else:
        return target, first
    raise FailedPrecondition(f"{reason}, so name the release to return to: {'; '.join(choices)}")


def _has_run(state: ClusterState, release: Release) -> bool:
    return data.may_change_data(state, release) and not release.started_nothing


def _offer(now: int, state: ClusterState, release: Release, named: Sequence[str]) -> str:
    command = " ".join([data.undo_command(state, release), *map(shlex.quote, named)])
    if not named and not data.is_undoable(state, release):
        command += " VOLUME..."
    when = f"{age(now - release.created_at)} ago"
    return f"'{command}' sets aside the writes since release {release.number} ({when})"


def without_failures(state: ClusterState, target: Release) -> tuple[ClusterState, Release, list[str]]:
    """Return the release `held.as_it_ran`, in which each service that failed has its last spec that did not.

    A release records the spec that it asked for, even if the service then rolled back by itself.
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


def preceding(manifests: Sequence[ResticSnapshot], release: Release) -> list[ResticSnapshot]:
    """Return the manifests of the snapshots before the release, oldest first."""
    reason = "replaced" if release.data else "release"
    tags = {f"reason={reason}", f"stack={release.stack}", f"release={release.number}"}
    found = [
        one for one in manifests if tags <= set(one.tags) and one.time >= release.created_at - data.MAX_LEAD
    ]
    return sorted(found, key=lambda one: one.time)


def preceding_runs(state: ClusterState, release: Release) -> list[Snapshot]:
    """Return the snapshots before the release that the cluster state still has, oldest copy first."""
    runs = (run for run in state.snapshots if run.precedes_release and not release.data)
    wanted = release.stack, release.number
    found = [run for run in runs if run.scope and (run.scope.stack, run.scope.release) == wanted]
    return sorted(
        (run for run in found if run.copy >= release.created_at - data.MAX_LEAD), key=lambda run: run.copy
    )


def choose_volumes(
    state: ClusterState, source: Source, named: Collection[str], checkouts: Set[Key] = frozenset()
) -> Choice:
    """Decide on each volume of the stack. `checkouts` are the folders with a `.git`. Raises ClusterError."""
    entries = source.entries
    stored = {name for name, _ in entries}
    if unknown := set(named) - stored:
        text = (
            f"the snapshot {source.when} has no volume {listed(unknown)}: it has {listed(stored) or 'none'}"
        )
        raise InvalidArgument(_with_advice(source, text))
    present = coverage.of_stack(state, source.stack, entries.keys())
    present |= {key: dataclasses.replace(present[key], has_project=True) for key in checkouts}
    if not named:
        _check_whole(state, source, present)
    choice = Choice()
    for key, entry in sorted(entries.items()):
        if named and entry.name not in named:
            choice.left[entry.name] = "it is not named"
        elif not named and present[key].stays:
            choice.left[entry.name] = present[key].stays
        else:
            _check_node(state, *key)
            if entry.copy and key[1] != entry.node_id:
                raise FailedPrecondition(
                    f"volume {entry.name} has moved, and its snapshot is only on node {entry.node_name}: "
                    "see 'swarmpy status' for why it is not stored"
                )
            choice.restores.append(replace(sources.restore_from(entry, ""), name=key[0], target=key[1]))
    for name, _ in (key for key in present if key not in entries):
        choice.left.setdefault(name, "it is not in the snapshot")
    if not choice.restores:
        reasons = "".join(f"; {name}: {reason}" for name, reason in choice.left.items())
        raise FailedPrecondition(f"no volume would go back{reasons}. Name one, or leave out --data")
    return choice


def _check_whole(state: ClusterState, source: Source, present: Mapping[Key, coverage.Data]) -> None:
    stored = source.entries.keys()
    if reason := coverage.obstacle(state, present, stored, source.time, is_undo=source.is_replaced):
        names = ", ".join(sorted({name for name, _ in stored})) or "none"
        text = (
            f"not all of the data can go back to {source.when.removeprefix('of ')}: {reason}. Nothing was "
            f"changed. To go on, add the names of those that should go back; the snapshot has {names}"
        )
        raise FailedPrecondition(_with_advice(source, text))


def _with_advice(source: Source, text: str) -> str:
    return f"{text}. {source.advice}" if source.advice else text


def _check_node(state: ClusterState, name: str, node_id: str) -> None:
    where = f"volume {name} is on node {node_name(state, node_id)}"
    if (node := state.nodes.get(node_id)) is None or not is_reachable(node):
        raise FailedPrecondition(
            f"{where}, which is down: wait for it, or first run 'swarmpy snapshot restore {name}'"
        )
    if not is_active(node):
        raise FailedPrecondition(f"{where}, where no task could start again: set the node to active first")


def without_checkpoints(state: ClusterState, chosen: Choice) -> ClusterState:
    """Return the state without the checkpoints of the volumes that go back, so that no step advises one.

    Restoring it afterwards would leave the stack with volumes of different times.
    """
    names = {one.name for one in chosen.restores}
    outdated = [Delete("checkpoint", one.id) for one in state.checkpoints if names.intersection(one.volumes)]
    return state.with_changes(outdated) if outdated else state


def with_stopped_jobs(state: ClusterState, target: Release, steps: Sequence[Step]) -> Iterator[Step]:
    """Remove the later jobs that are still trying, since they would migrate the restored data.

    The other services start in the order that their halt ends, and wait for no job.
    """
    kept = history.specs_of(state, target)
    for step in steps:
        job = state.service_named(step.name) if (step.kind, step.action) == ("service", "keep") else None
        is_later = job and _is_later_job(state, target, job, kept.get(job.name))
        if job and is_later and any(slot.live for slot in service_slots(state, job)):
            note = "it has not finished, and would run on the restored data"
            yield Step("service", job.name, "remove", job.id, RemoveService(service=job.id), notes=(note,))
        else:
            yield dataclasses.replace(step, ignores_dependencies=True)


def _is_later_job(state: ClusterState, target: Release, service: Service, kept: ReleaseSpec | None) -> bool:
    """Judge a service that the rollback leaves as it is. A server may differ from `kept` by its settings."""
    if kept is None:
        return True
    is_job = run_once.runs_once(state, target, service_view(specs.text_of(kept)))
    return is_job and specs.of_service(state, service).id != kept.id
