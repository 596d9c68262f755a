"""The phases of a rollback with data: their admission, and what follows an error.

No volume changes before `replacing`. From then on the services stay stopped until every volume is restored,
or has its earlier data again.
"""

from collections.abc import Iterable, Iterator
from urllib.parse import quote

from msgspec.structs import replace

from swarmpy.features.data_rollback.plan import creation
from swarmpy.features.snapshots.plan import uploads
from swarmpy.features.stacks.plan.releases import coverage, execution, recording, steps, variables
from swarmpy.features.stacks.plan.releases.ledger import MAX_REASON_LENGTH, Ledger
from swarmpy.model.audit import Caller
from swarmpy.model.commands import AdvanceData, CancelRelease, Result
from swarmpy.model.errors import ClusterError, FailedPrecondition, NotFound, Unavailable
from swarmpy.model.objects import Release, ReleaseData, SnapshotScope, VolumeRestore
from swarmpy.plan.declaration import ROUTINE, AdmitStep, Admitted, Compound, Declaration, Permission
from swarmpy.plan.diagnostics.release_outcome import Verdict
from swarmpy.plan.problem_types import Facts, Problem
from swarmpy.plan.releases import history
from swarmpy.plan.volumes import replicas
from swarmpy.plan.volumes.mounts import is_moving, record_of
from swarmpy.plan.volumes.restores import is_restoring
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

CANCELLED = "the stack was removed meanwhile"


def relocated(state: ClusterState, data: ReleaseData) -> ReleaseData:
    """Return `data` with the restores of each replicated volume directed to the node where it is
    now active.
    """

    def follow(restore: VolumeRestore) -> VolumeRestore:
        replicated = replicas.active(state, restore.name)
        return replace(restore, target=replicated.node_id) if replicated else restore

    return replace(data, volumes=tuple(map(follow, data.volumes)), kept=tuple(map(follow, data.kept)))


def due(state: ClusterState, data: ReleaseData) -> list[VolumeRestore]:
    """Return the restores of the next attempt. An undo leaves out the volumes of removed nodes."""
    if data.phase != "undoing":
        return list(data.volumes)
    written = {(one.name, one.target) for one in data.volumes if one.written}
    return [one for one in data.kept if (one.name, one.target) in written and one.target in state.nodes]


def after_error(state: ClusterState, data: ReleaseData, error: ClusterError) -> ReleaseData:
    """Give up if nothing has changed, wait for a node that may return, and otherwise undo the changes."""
    data = replace(data, error=error.message[:MAX_REASON_LENGTH])
    written = [one for one in data.volumes if one.written]
    if not written:
        return replace(data, phase="failed")
    remaining = tuple(one for one in data.volumes if one.target in state.nodes)
    if data.skips_snapshot:  # no snapshot exists to undo the restore with
        return replace(data, volumes=remaining)
    if isinstance(error, Unavailable) and remaining == data.volumes:
        return data
    return replace(data, phase="undoing")


def _advance(
    now: int, state: ClusterState, command: AdvanceData, _caller: Caller | None, admit: AdmitStep
) -> Admitted:
    stored = state.releases.get(command.id)
    if stored is None or not stored.awaits_data:
        raise NotFound("the rollback has ended")
    if stored.data and stored.data.phase == "undoing" and command.data.phase not in ("undoing", "failed"):
        # The release was cancelled. This error is how the leader's loop learns of that.
        raise FailedPrecondition(stored.data.error)
    ledger = Ledger(now, state)
    release = replace(stored, data=command.data)
    if command.data.phase == "failed" and command.data.creates:
        ledger.end(release, Verdict("failed", f"nothing was made: {command.data.error}"))
        ledger.apply(creation.discarded(ledger.state, release))
    elif command.data.phase == "failed":
        ledger.end(release, Verdict("failed", f"the data is as it was: {command.data.error}"))
    elif command.data.phase == "done":
        ledger.apply(creation.kept_volumes(state, command.data))
        if release.snapshot is not None and command.data.kept:
            release = replace(release, snapshot=command.data.kept[0].id)
        ledger.apply(outdated_checkpoints(now, state, command.data.volumes))
        release, changes = variables.roll_back(ledger.state, release, by_hand=True)
        ledger.apply(changes)
        execution.apply_steps(ledger, replace(release, applied_at=now), admit, at_least=0)
        if release.returns_one_service:
            [step] = steps.decode(release.steps)
            ledger.apply(variables.roll_back_service(ledger.state, release.stack, step.service_name))
    else:
        ledger.put(release)
    if command.data.phase == "stopping":
        ledger.apply(_halts(state, release, command.data))
    if stored.data and not stored.data.kept and (local := [one for one in command.data.kept if one.copy]):
        run = uploads.of_copies(
            state, local[0].id, scope_of(state, release, local), local[0].copy, local[0].taken_at
        )
        ledger.apply([Put(run, "replaced data stays on its node")])
    return ledger.changes, Result(id=release.id)


def _cancel(now: int, state: ClusterState, command: CancelRelease) -> Admitted:
    """End the release at once, unless it is a clone that must first remove what it has written."""
    release = history.latest(state, command.stack)
    if release is None or not release.steps:
        return [], Result()
    ledger = Ledger(now, state)
    data = release.data
    if data is None or not (data.creates and release.awaits_data):
        recording.check_not_mixed(state, release.stack)
        ledger.end(release, Verdict("failed", CANCELLED))
    elif any(one.written for one in data.volumes):
        ledger.put(replace(release, data=replace(data, phase="undoing", error=CANCELLED)))
    else:
        ledger.end(release, Verdict("failed", f"nothing was made: {CANCELLED}"))
        ledger.apply(creation.discarded(ledger.state, release))
    return ledger.changes, Result(id=release.id)


def scope_of(state: ClusterState, release: Release, restores: Iterable[VolumeRestore]) -> SnapshotScope:
    """Return the scope of the snapshot that keeps what a release replaces.

    The scope names the stack if the snapshot has all of the stack's data, or if the release records no
    snapshot ID by which to find the snapshot.
    """
    keys = tuple((one.name, one.target) for one in restores)
    is_whole = coverage.is_whole(state, release.stack, keys)
    if release.is_standalone:
        return SnapshotScope(reason="replaced", volumes=keys)
    stack = release.stack if is_whole or release.snapshot is None else ""
    return SnapshotScope(reason="replaced", stack=stack, release=release.number, volumes=keys)


def outdated_checkpoints(now: int, state: ClusterState, restores: Iterable[VolumeRestore]) -> Iterator[Put]:
    """Discard the checkpoints of the volumes that are being restored.

    Putting such a checkpoint back afterwards would mix data from two points in time.
    """
    names = {one.name for one in restores}
    for checkpoint in state.checkpoints:
        if checkpoint.has_copy and names.intersection(checkpoint.volumes):
            yield Put(replace(checkpoint, phase="discarding", since=now, reason=""), "its data has gone back")


def _halts(state: ClusterState, release: Release, data: ReleaseData) -> Iterator[Put]:
    """Stop the stack or the service, and the other services that use its volumes. Raises ClusterError."""
    names = history.service_names(state, release.stack)
    if release.returns_one_service:
        names = {step.service_name for step in steps.decode(release.steps)}
    for restore in data.volumes:
        if (record := record_of(state, restore.name, restore.target)) is not None:
            if record.moved_to or is_moving(record) or is_restoring(record):
                raise FailedPrecondition(f"volume {record.name} was moved or restored meanwhile: try again")
            names.update(user.service for user in record.users)
    for service in filter(None, map(state.service_named, sorted(names))):
        other = state.releases.get(service.halted_by)
        if other is not None and other.id != release.id and other.awaits_data:
            raise FailedPrecondition(f"stack {other.stack} is being rolled back too: try again afterwards")
        yield Put(replace(service, halted_by=release.id), "its data is being rolled back")


def held_up(facts: Facts) -> Iterator[Problem]:
    """Yield the rollbacks that keep their stack stopped after an error."""
    for release in history.running(facts.state):
        if release.data is not None and release.awaits_data and release.data.error:
            yield Problem(
                kind="release",
                subject=release.id,
                name=release.stack,
                severity="critical",
                label="Stopped with partly restored data",
                detail=release.data.error,
                fix="repair that, or remove a lost node with 'swarmpy node rm': the rollback then goes on",
                link=f"stacks/{quote(release.stack, safe='')}",
                stack=release.stack,
            )


COMMANDS = (
    Declaration(AdvanceData, Compound(_advance), audit=ROUTINE),
    Declaration(
        CancelRelease, _cancel, Permission.OWN_STACK, gated="cancellations of releases", audit=ROUTINE
    ),
)
