"""Whether a stack's env files and overrides are read as by Compose, or as by `docker stack deploy`.

A stack that begins without data gets Compose's reading, which is recorded. Any other has Docker's until an
operator ends that, because its data may depend on a value, as on a database's password.
"""

from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.model.kinds import SERVICE
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import ComposeReading
from swarmpy.model.specs import service_view
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration, Permission
from swarmpy.plan.lookup.stacks import owned
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState


def _is_new(state: ClusterState, stack: str) -> bool:
    """Return whether the stack has no services, and the cluster knows of no data from earlier ones."""
    if owned(state, SERVICE, stack):
        return False
    names = [volume.kept_for.service if volume.kept_for else volume.name for volume in state.volumes]
    names += (user.service for source in state.bind_sources for user in source.users)
    return not any(name.startswith(f"{stack}_") for name in names)


def of_stack(state: ClusterState, stack: str) -> str:
    """Return "compose" or "docker", or "new" if only the volumes in the stack's file could still decide."""
    if stack in state.compose_readings:
        return "compose"
    return "new" if _is_new(state, stack) else "docker"


def for_first_commit(state: ClusterState, stack: str) -> list[Change]:
    """Return the change that gives a new followed stack Compose's reading, if any."""
    return [Put(ComposeReading(id=stack), "new stack")] if of_stack(state, stack) == "new" else []


def _record(_now: int, _state: ClusterState, command: c.RecordComposeReading) -> Admitted:
    return [Put(ComposeReading(id=command.stack), "read as in Compose")], c.Result(id=command.stack)


def end_for_other_clients(
    _now: int, state: ClusterState, command: c.AnyCommand, admitted: Admitted, _caller: Caller | None
) -> Admitted:
    """Forget the reading of a removed stack if another client, such as Docker's, creates it again."""
    if not isinstance(command, c.CreateService) or not state.compose_readings.rows:
        return admitted
    stack = service_view(command.spec).labels.get(NAMESPACE_LABEL, "")
    if stack not in state.compose_readings or owned(state, SERVICE, stack):
        return admitted
    changes, result = admitted
    return [*changes, Delete("compose-reading", stack, "stack created by another client")], result


COMMANDS = (Declaration(c.RecordComposeReading, _record, Permission.OWN_FOLLOW, audit=ROUTINE),)
