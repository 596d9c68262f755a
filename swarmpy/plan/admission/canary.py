"""Admission of `promote`, `abort`, `pause` and `resume`, and of the leader's decisions about canaries."""

from msgspec.structs import replace

from swarmpy.model.commands import ControlUpdate, DecideCanary, Result, UpdateService
from swarmpy.model.errors import ClusterError, FailedPrecondition, NotFound, OutOfSequence
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Canary, Service, UpdateStatus
from swarmpy.plan.admission import service as services
from swarmpy.plan.canary import staging, status
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration, Permission
from swarmpy.plan.orchestrator.update import MESSAGE_UPDATING
from swarmpy.plan.orchestrator.update_failures import PAUSED, ROLLBACK_PAUSED, ROLLBACK_STARTED, UPDATING
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

_PAUSED = {UPDATING: PAUSED, ROLLBACK_STARTED: ROLLBACK_PAUSED}
_RESUMED = {paused: state for state, paused in _PAUSED.items()}


def _control(now: int, state: ClusterState, command: ControlUpdate) -> Admitted:
    """Apply the action to all of the services, or to none. Raises ClusterError."""
    changes: list[Change] = []
    for key in command.services:
        service = _find(state, key)
        if command.action in ("pause", "resume"):
            service = _pause(now, service) if command.action == "pause" else _resume(now, service)
        elif (canary := service.active_canary) is None:
            raise FailedPrecondition(_no_canary(service, command.action))
        elif command.action == "promote":
            _check_running(state, service, canary)
            service = _promote(now, state, service, canary, status.REQUESTED)
        else:
            service = staging.aborted(now, state, service, canary, status.REQUESTED)
        changes.append(Put(service, f"service {command.action}"))
        state = state.with_changes(changes[-1:], at=now)  # the next promotion must not take the same port
    return changes, Result()


def _decide(now: int, state: ClusterState, command: DecideCanary) -> Admitted:
    """Record the leader's figures and decision. Raises ClusterError if they are about an earlier step."""
    service = _find(state, command.service)
    canary = service.active_canary
    judged = (command.spec_version, command.step, command.step_started_at)
    if canary is None or (canary.spec_version, canary.step, canary.step_started_at) != judged:
        raise OutOfSequence
    canary = replace(canary, stable=command.stable, candidate=command.candidate, reason=command.reason)
    if command.action == "abort":
        service = staging.aborted(now, state, service, canary, command.reason)
    elif command.action == "report" or canary.state == "paused":
        service = status.with_progress(service, canary)
    elif canary.step + 1 < status.step_count(canary):
        service = status.with_progress(service, _next_step(canary, command.reason))
    else:
        try:
            service = _promote(now, state, service, canary, command.reason)
        except ClusterError as error:
            service = staging.aborted(now, state, service, canary, f"it cannot be promoted: {error.message}")
    return [Put(service, f"canary {command.action}")], Result(id=service.id)


def _find(state: ClusterState, key: str) -> Service:
    if (service := state.services.get(key)) is None:
        raise NotFound(f"service {key} not found")
    return service


def _no_canary(service: Service, action: str) -> str:
    text = f"service {service.name} has no canary to {action}"
    if service.held is not None:
        return f"{text}: it waits for its dependencies; see 'swarmpy explain {service.name}'"
    if service.canary is not None:
        text += f": the last one was {service.canary.state} ({service.canary.reason})"
    if action == "abort" and service.previous_spec:
        return f"{text}; 'swarmpy service rollback {service.name}' returns to the previous spec"
    return f"{text}; an update with --canary starts one"


def _check_running(state: ClusterState, service: Service, canary: Canary) -> None:
    """Refuse to promote a version that may not even start, and has no task to serve during the update."""
    tasks = status.live_tasks(state, service)
    if not any(canary.includes(task) and task.status.state is TaskState.RUNNING for task in tasks):
        raise FailedPrecondition(
            f"the canary of service {service.name} has no running task yet, so promoting it could fail "
            f"requests: wait for one (see 'swarmpy explain {service.name}'), or skip the canary with "
            f"'swarmpy service update --canary none {service.name}'"
        )


def _next_step(canary: Canary, reason: str) -> Canary:
    return replace(status.at_step(canary, canary.step + 1), advanced_because=reason)


def _promote(now: int, state: ClusterState, service: Service, canary: Canary, reason: str) -> Service:
    """Return the service with the canary's spec as its own.

    The candidate is admitted again, because it has reserved no ports.
    """
    command = UpdateService(service=service.id, version=service.version, spec=canary.spec, auth=canary.auth)
    return staging.promoted(now, services.apply_update(now, state, service, command)[0], canary, reason)


def _pause(now: int, service: Service) -> Service:
    update = service.update
    canary = service.active_canary
    if canary is None and (update is None or update.completed_at):
        raise FailedPrecondition(f"service {service.name} has no update in progress, so nothing is paused")
    if update is not None and update.state in _PAUSED:
        message = f"{'update' if update.state == UPDATING else 'rollback'} paused by a user"
        update = replace(update, state=_PAUSED[update.state], message=message, by_user=True)
        service = replace(service, update=update)
    if canary is not None and canary.state == "running":
        service = replace(
            service, canary=status.noted(now, replace(canary, state="paused"), "pause", status.REQUESTED)
        )
    return service


def _resume(now: int, service: Service) -> Service:
    resumed = service
    update = service.update
    canary = service.active_canary
    if update is not None and update.state in _RESUMED:
        # After a failure the update starts over, or the same failure would pause it again.
        state = _RESUMED[update.state]
        since = update.started_at if update.by_user else now
        message = MESSAGE_UPDATING if state == UPDATING else "rollback resumed"
        resumed = replace(resumed, update=UpdateStatus(state=state, started_at=since, message=message))
    if canary is not None and canary.state == "paused":
        return replace(
            resumed, canary=status.noted(now, replace(canary, state="running"), "resume", status.REQUESTED)
        )
    if resumed is not service:
        return resumed
    if canary is None or not canary.step_started_at or status.current_step(canary).duration:
        raise FailedPrecondition(
            f"service {service.name} has no paused update: see 'swarmpy explain {service.name}'"
        )
    if canary.step + 1 == status.step_count(canary):
        raise FailedPrecondition(
            f"the canary of service {service.name} is at its last step: 'swarmpy service promote "
            f"{service.name}' rolls it out"
        )
    return replace(service, canary=_next_step(status.noted(now, canary, "resume", status.REQUESTED), ""))


COMMANDS = (
    Declaration(ControlUpdate, _control, Permission.OWN_SERVICES),
    Declaration(DecideCanary, _decide, audit=ROUTINE),
)
