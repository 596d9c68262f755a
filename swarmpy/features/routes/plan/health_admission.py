"""Admission of the leader's records of failing routes and ejected tasks."""

from msgspec.structs import replace

from swarmpy.model.commands import RecordRouteHealth, Result
from swarmpy.model.errors import OutOfSequence
from swarmpy.model.objects import RouteHealth
from swarmpy.plan import pause
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration
from swarmpy.plan.orchestrator.enforcer import evict
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.features.routes.plan.replacement import is_serving, with_obstacles


def record(_now: int, state: ClusterState, command: RecordRouteHealth) -> Admitted:
    """Store the record, and evict the task of a new replacement. Raises OutOfSequence."""
    health = command.health
    stored = state.route_health.get(health.id)
    earlier = stored.replacements if stored else ()
    is_replacing = bool(health.replacements) and health.replacements[-1] not in earlier
    eviction = _evict(state, health) if is_replacing else []
    if pause.is_paused(state):
        health = replace(health, replacements=earlier)
    if health == stored:
        return eviction, Result(id=health.id)
    changes: list[Change] = []
    if health.ejections or health.failures or health.replacements:
        changes.append(Put(health, "the health of its routes changed"))
    elif stored is not None:
        changes.append(Delete("route-health", health.id, "its routes are healthy"))
    return [*changes, *eviction], Result(id=health.id)


def _evict(state: ClusterState, health: RouteHealth) -> list[Change]:
    """Check the obstacles again: a sibling may have stopped since the leader's decision."""
    *earlier, new = health.replacements
    service = state.services.get(health.id)
    task = state.tasks.get(new.task)
    if service is not None and task is not None and is_serving(task):
        own = [one for one in health.ejections if one.task == task.id]
        for ejection in with_obstacles(state, service, own, earlier):
            if not ejection.kept_because:
                error = f"ejected from its route: {ejection.evidence}"
                return pause.unless_paused(state, task, error, evict(task, ejection.evidence, error=error))
    raise OutOfSequence


COMMANDS = (Declaration(RecordRouteHealth, record, audit=ROUTINE),)
