"""Carrying a release out: applying its steps, recording its outcome, and the rollback of an atomic one.

Steps are applied in the Raft log entry that records them as done, so a new leader continues exactly where the
last one stopped. Most releases fit in the entry that starts them.
"""

from msgspec.structs import replace

from swarmpy.features.stacks.plan.deploy import StackError
from swarmpy.features.stacks.plan.releases import rollback, route_verdict, steps, undo, variables
from swarmpy.features.stacks.plan.releases.ledger import Ledger
from swarmpy.features.stacks.plan.releases.steps import StoredStep
from swarmpy.features.stacks.plan.settings import stored
from swarmpy.model import codec
from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.model.errors import ClusterError, FailedPrecondition, InvalidArgument, Unavailable
from swarmpy.model.lifecycle import TaskState, holds_resources
from swarmpy.model.objects import Release, Service, User
from swarmpy.model.specs import SECOND
from swarmpy.plan.access.roles import calling_user
from swarmpy.plan.admission.held_services import without_hold
from swarmpy.plan.declaration import AdmitStep
from swarmpy.plan.diagnostics import release_outcome
from swarmpy.plan.releases import history
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

MAX_STEPS, MAX_STEP_BYTES = 64, 300_000
"""Limits for the steps in one Raft log entry, because admitting the steps blocks the leader."""
STOP_MARGIN = 60 * SECOND
"""How long a removed service's tasks may take to stop, beyond their grace period."""


def check_idle(state: ClusterState, stack: str) -> None:
    """Raise FailedPrecondition if the stack's latest release has steps left."""
    if (last := history.latest(state, stack)) is not None and last.steps:
        raise FailedPrecondition(
            f"release {last.number} of stack {stack} is still being applied: try again when it is done"
        )


def start(ledger: Ledger, release: Release, admit: AdmitStep, follows: int | None = None) -> None:
    """Number a release and apply its first steps. Raises ClusterError if one of those is rejected."""
    check_idle(ledger.state, release.stack)
    settings = stored.put(ledger.state, release.settings) if release.settings else []
    number = ledger.close_latest(release.stack)
    ledger.apply(settings)
    if follows not in (None, number):
        raise FailedPrecondition(
            f"stack {release.stack} has changed meanwhile: see 'swarmpy stack history {release.stack}'"
        )
    if release.takeover is not None:
        begin = c.BeginTakeover(takeover=replace(release.takeover, release_id=release.id))
        ledger.apply(admit(ledger.now, ledger.state, begin, None)[0])
    release = replace(ledger.with_earlier_failures(release), number=number + 1, applied_at=ledger.now)
    apply_steps(ledger, undo.with_snapshot(ledger.now, ledger.state, release), admit, at_least=0)


def advance(ledger: Ledger, release: Release, admit: AdmitStep) -> None:
    """Do what is due for a running release, if anything."""
    if release.steps:
        attempt = Ledger(ledger.now, ledger.state)
        try:
            apply_steps(attempt, release, admit, at_least=1)
        except ClusterError as error:
            _fail(ledger, release, admit, release_outcome.Verdict("failed", error.message))
        else:
            ledger.apply(attempt.changes)
    elif (verdict := release_outcome.judge(ledger.now, ledger.state, release)).state == "failed":
        _fail(ledger, release, admit, verdict)
    elif verdict.state == "succeeded":
        ledger.end(release, verdict)


def apply_steps(ledger: Ledger, release: Release, admit: AdmitStep, *, at_least: int) -> None:
    """Apply as many steps as can be applied now. Raises ClusterError."""
    if release.awaits_data or release.takeover:
        if release.id not in ledger.state.releases:
            ledger.put(release)
        return
    remaining = steps.decode(release.steps)
    changed = set(release.changed)
    done = 0
    size = 0
    user = _user_of(ledger.state, release)
    for step in remaining[:MAX_STEPS]:
        try:
            changes = _admit_step(
                ledger.now, ledger.state, step, ledger.now - release.applied_at, user, admit
            )
        except ClusterError as error:
            raise type(error)(f"{step.subject}: {error.message}") from None
        if changes is None:
            break
        size += len(codec.encode(changes))
        if size > MAX_STEP_BYTES and done >= at_least:
            break
        ledger.apply(changes)
        done += 1
        if step.service_name and not step.keeps_run:
            changed.add(step.service_name)
    if done or not remaining:
        release = replace(release, steps=steps.encode(remaining[done:]), changed=tuple(sorted(changed)))
        release = replace(release, applied=release.applied + done, applied_at=ledger.now)
    if not release.steps:
        ledger.store_specs(release, ledger.stack_specs(release.stack))
    elif done or ledger.state.releases.get(release.id) != release:
        ledger.put(release)


def _user_of(state: ClusterState, release: Release) -> User | None:
    """Return the user on whose behalf the steps are applied. Raises PermissionDenied if it is gone."""
    return calling_user(state, Caller(user_id=release.user_id, user=release.author))


def _admit_step(
    now: int, state: ClusterState, step: StoredStep, waited: int, user: User | None, admit: AdmitStep
) -> list[Change] | None:
    """Return the step's changes, or None if it has to wait. Raises ClusterError."""
    for task in (task for key in step.after for task in state.tasks_of(key)):
        if holds_resources(task.status.state) or task.desired <= TaskState.RUNNING:
            if waited > task.view.container.stop_time + STOP_MARGIN:
                raise Unavailable(
                    f"service {task.service_name} was removed, but its task on node "
                    f"{node_name(state, task.node_id)} has not stopped: make sure that it has before you "
                    "deploy again"
                )
            return None
    command = step.command
    if isinstance(command, c.UpdateService) and (service := state.services.get(command.service)):
        command = replace(command, version=service.version)  # it changes during a rollout
    try:
        changes, _ = admit(now, state, command, user)
    except InvalidArgument:  # a removed network keeps its subnet until its last tasks have stopped
        held = isinstance(command, c.CreateNetwork) and any(item.view.removed for item in state.networks)
        if held and waited <= STOP_MARGIN:
            return None
        raise
    last = changes[-1] if changes else None
    if step.ignores_dependencies and isinstance(last, Put) and isinstance(last.item, Service):
        draft = state.with_changes(changes, at=now)
        changes[-1] = Put(without_hold(now, draft, draft.services[last.item.id]), last.cause)
    return changes


def _fail(ledger: Ledger, release: Release, admit: AdmitStep, verdict: release_outcome.Verdict) -> None:
    """Record the failure and, for an atomic release, start the rollback."""
    failed = ledger.end(release, verdict)
    if not release.atomic:
        return
    target = history.last_successful(ledger.state, release.stack, release.number)
    if target is None:
        reason = f"{failed.reason}; it was not rolled back: no release before it succeeded"
        ledger.put(replace(failed, reason=reason))
        return
    kept = sorted(
        {*route_verdict.kept_services(ledger.state, target), *rollback.downgrades(ledger.state, target)}
    )
    if kept and set(kept).issuperset(release.changed):
        return
    if kept:
        reason = f"{failed.reason}; the rollback leaves out {', '.join(kept)}, whose data may be migrated"
        failed = ledger.put(replace(failed, reason=reason))
    if bypassing := rollback.bypasses(ledger.state, target):
        reason = f"{failed.reason}; {rollback.describe_bypasses(bypassing)}, so these are not rolled back"
        failed = ledger.put(replace(failed, reason=reason))
        kept += [*bypassing, *bypassing.values()]
        if set(kept).issuperset(release.changed):
            return
    attempt = Ledger(ledger.now, ledger.state)
    try:
        key = ledger.new_id(release.stack, release.number + 1)
        user = _user_of(ledger.state, release)
        planned = steps.from_plan(
            rollback.plan(ledger.now, ledger.state, target, key, admit=admit, user=user, leave=kept)
        )
        reverting = replace(
            rollback.release_for(ledger.state, target, key, f"release {release.number} failed"),
            author=release.author,
            user_id=release.user_id,
            steps=steps.encode(planned),
        )
        reverting, changes = variables.roll_back(ledger.state, reverting, by_hand=False)
        attempt.apply(changes)
        start(attempt, reverting, admit)
    except (ClusterError, StackError) as error:
        ledger.put(replace(failed, reason=f"{failed.reason}; it was not rolled back: {error}"))
    else:
        ledger.apply(attempt.changes)
