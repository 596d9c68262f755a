"""Admission of the leader's records of failing routes, ejected tasks, and probes before updates."""

from msgspec.structs import replace

from swarmpy.model.commands import RecordLastProbe, RecordRouteHealth, Result
from swarmpy.model.errors import OutOfSequence
from swarmpy.model.objects import LastProbe, RouteHealth
from swarmpy.model.route_probes import SUCCEED, passes
from swarmpy.plan import pause
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration
from swarmpy.plan.orchestrator.enforcer import evict
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.features.routes.plan.replacement import is_serving, with_obstacles
lazy from swarmpy.plan.orchestrator.old_tasks import awaited_probe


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


def record_probe(now: int, state: ClusterState, command: RecordLastProbe) -> Admitted:
    """Store what the old tasks answered, which lets the update begin. Raises OutOfSequence."""
    service = state.services.get(command.service)
    if service is None or service.update is None or service.update.started_at != command.started_at:
        raise OutOfSequence
    order = awaited_probe(state, service, command.started_at)
    if order is None:
        raise OutOfSequence
    errors = sorted(item for item in command.statuses.items() if item[1] and not passes(item[1], SUCCEED))
    probed = replace(order.tasks[0], last_probe=LastProbe(at=now, errors=tuple(errors)))
    return [Put(probed, "probed before an update")], Result(id=service.id)


COMMANDS = (
    Declaration(RecordRouteHealth, record, audit=ROUTINE),
    Declaration(RecordLastProbe, record_probe, audit=ROUTINE),
)
