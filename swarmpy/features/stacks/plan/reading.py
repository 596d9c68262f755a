"""Whether a stack's files are read as by Compose, or partly as by `docker stack deploy`.

A stack that begins without data gets Compose's reading, which is recorded. Any other stack keeps Docker's
reading until an operator ends that, because its data may depend on a value, such as a database's password or
a volume's name. In such a stack, `swarmpy.compose.reading` finds the services that do not need Docker's
reading.
"""

from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.model.kinds import SERVICE
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.compose import Keeps, is_from_compose, may_have_docker_reading
from swarmpy.model.objects import ComposeReading, Follow
from swarmpy.model.specs import service_view
from swarmpy.plan import levels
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
    """Return how the stack's variables are read: "compose", "docker" or "new".

    "new" means that the cluster knows of no data, so that only the volumes in the stack's file can still
    decide.
    """
    if stack in state.compose_readings:
        return "compose"
    return "new" if _is_new(state, stack) else "docker"


def keeps(state: ClusterState, stack: str) -> Keeps:
    """Return which parts of the stack, other than its variables, keep Docker's reading.

    Until all nodes are upgraded, that is everything, because the previous release could record nothing else.
    """
    if not levels.gate_is_open(state):
        return "everything"
    record = state.compose_readings.get(stack)
    return "nothing" if record and record.is_complete else "deployed"


def inherited(state: ClusterState, follow: Follow) -> frozenset[str]:
    """Return a preview's names for the services that have Docker's reading in production.

    A branch does not get production's values to compare with, so such a service begins with Docker's reading
    of all its keys.
    """
    services = owned(state, SERVICE, follow.parent) if follow.parent else ()
    kept = (one.name for one in services if may_have_docker_reading(one.requested.view.labels))
    return frozenset(follow.id + name.removeprefix(follow.parent) for name in kept)


def check_gate(state: ClusterState) -> None:
    """Raise FailedPrecondition if a complete reading cannot be recorded yet."""
    levels.require_gate(state, "stacks with --read-as-compose")


def for_first_commit(state: ClusterState, stack: str) -> list[Change]:
    """Return the change that gives a new followed stack Compose's reading, if any."""
    if of_stack(state, stack) != "new":
        return []
    return [Put(ComposeReading(id=stack, is_complete=levels.gate_is_open(state)), "new stack")]


def _record(_now: int, state: ClusterState, command: c.RecordComposeReading) -> Admitted:
    if command.is_complete:
        check_gate(state)
    is_complete = command.is_complete or keeps(state, command.stack) == "nothing"
    record = ComposeReading(id=command.stack, is_complete=is_complete)
    return [Put(record, "read as in Compose")], c.Result(id=command.stack)


def end_for_other_clients(
    _now: int, state: ClusterState, command: c.AnyCommand, admitted: Admitted, _caller: Caller | None
) -> Admitted:
    """Forget the reading of a removed stack if another client, such as Docker's, creates it again."""
    if not isinstance(command, c.CreateService) or not state.compose_readings.rows:
        return admitted
    labels = service_view(command.spec).labels
    stack = labels.get(NAMESPACE_LABEL, "")
    if is_from_compose(labels) or stack not in state.compose_readings or owned(state, SERVICE, stack):
        return admitted
    changes, result = admitted
    return [*changes, Delete("compose-reading", stack, "stack created by another client")], result


COMMANDS = (Declaration(c.RecordComposeReading, _record, Permission.OWN_FOLLOW, audit=ROUTINE),)
