"""Admission of releases, which are made of other commands, and the record of commands outside a release."""

from msgspec.structs import replace

from swarmpy.features.stacks.plan.releases import execution, recording, route_verdict, variables
from swarmpy.features.stacks.plan.releases.ledger import Ledger
from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.plan.access.roles import calling_user
from swarmpy.plan.declaration import ROUTINE, AdmitStep, Admitted, Compound, Declaration, Permission
from swarmpy.plan.releases import history
from swarmpy.state.cluster_state import ClusterState


def start(
    now: int, state: ClusterState, command: c.StartRelease, caller: Caller | None, admit: AdmitStep
) -> Admitted:
    """Admit a release on behalf of its caller. Raises ClusterError."""
    user = calling_user(state, caller)
    author = history.author_of(state, caller)
    release = replace(command.release, author=author, user_id=user.id if user else "")
    ledger = Ledger(now, state)
    if release.data is None:
        release, changes = variables.roll_back(state, release, by_hand=True)
        ledger.apply(changes)
    execution.start(ledger, release, admit, command.follows)
    return ledger.changes, c.Result(id=release.id)


def _advance(
    now: int, state: ClusterState, command: c.AdvanceRelease, _caller: Caller | None, admit: AdmitStep
) -> Admitted:
    ledger = Ledger(now, state)
    if (found := state.releases.get(command.id)) is not None and found.state == "running":
        execution.advance(ledger, found, admit)
    return ledger.changes, c.Result(id=command.id)


def _judge(now: int, state: ClusterState, command: c.JudgeRelease) -> Admitted:
    ledger = Ledger(now, state)
    route_verdict.record(ledger, command)
    return ledger.changes, c.Result(id=command.id)


def with_record(
    now: int, state: ClusterState, command: c.AnyCommand, admitted: Admitted, caller: Caller | None
) -> Admitted:
    """Add the changes that record a command as a release, unless the command is a step of a release."""
    if not isinstance(command, recording.RECORDED):
        return admitted
    changes, result = admitted
    ledger = Ledger(now, state)
    if isinstance(command, c.RemoveService):
        recording.cancel_steps(ledger, state.services[command.service])
    changes = [*ledger.changes, *recording.record(now, ledger.state, changes, caller)]
    if isinstance(command, c.UpdateService) and command.rollback == "previous":
        service = state.services[command.service]
        stack = history.stack_of(service)
        changes += variables.roll_back_service(state.with_changes(changes, at=now), stack, service.name)
        notes = variables.service_notes(state, state.with_changes(changes, at=now), stack)
        result = replace(result, warnings=(*result.warnings, *notes))
    return changes, result


COMMANDS = (
    Declaration(c.StartRelease, Compound(start), Permission.OWN_STACK, audit=ROUTINE),
    Declaration(c.AdvanceRelease, Compound(_advance), audit=ROUTINE),
    Declaration(c.JudgeRelease, _judge, audit=ROUTINE),
)
