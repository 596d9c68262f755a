"""Admission of the leader's verdicts on an update's requests."""

from msgspec.structs import replace

from swarmpy.model.commands import JudgeUpdate, Result
from swarmpy.model.errors import OutOfSequence
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration
from swarmpy.plan.orchestrator.update_failures import UPDATING, fail_update
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState


def admit(now: int, state: ClusterState, command: JudgeUpdate) -> Admitted:
    """Record the verdict, or fail the update. Raises OutOfSequence if it is about an earlier update."""
    service = state.services.get(command.service)
    check = command.check
    if service is None or service.spec_version != check.spec_version:
        raise OutOfSequence
    update = service.update
    if update is not None and update.started_at != check.started_at:
        raise OutOfSequence
    judged = replace(service, traffic_check=replace(check, since=now, base_version=service.unjudged_version))
    if not command.failed:
        return [Put(judged, f"traffic check {check.state}")], Result(id=service.id)
    if update is None or update.state != UPDATING:
        raise OutOfSequence
    plan = fail_update(now, state, judged, f"because {check.reason}")
    return list(plan.changes), Result(id=service.id)


COMMANDS = (Declaration(JudgeUpdate, admit, audit=ROUTINE),)
