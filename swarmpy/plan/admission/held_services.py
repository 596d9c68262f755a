"""Releases held services whose dependencies are met, by admitting their held specs, and reports why the
others still wait.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.model.commands import UpdateService
from swarmpy.model.errors import ClusterError
from swarmpy.model.objects import Service
from swarmpy.plan.admission import service as services
from swarmpy.plan.canary import staging
from swarmpy.plan.dependencies import conditions, repeated_runs, start_after
from swarmpy.plan.dependencies.conditions import Wait
from swarmpy.plan.types import Plan, earliest
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState


def plan(now: int, state: ClusterState) -> Plan:
    """Release each held service whose dependencies meet their conditions."""
    changes: list[Change] = []
    deadlines: list[int] = []
    for service in state.held_services():
        ahead = start_after.deadlines(now, state, service)
        deadlines += ahead.values()
        if ahead or any(conditions.unmet(state, service)) or _awaits_own_run(state, service):
            continue
        try:
            changes.append(Put(without_hold(now, state, service), "its dependencies met their conditions"))
        except ClusterError:
            continue  # `hold_status` reports it
        state = state.with_changes(changes[-1:], at=now)  # the next release must not take the same port
    return Plan(tuple(changes), now if changes else earliest(deadlines))


def _awaits_own_run(state: ClusterState, service: Service) -> bool:
    return repeated_runs.awaits_current_run(state, service, service.requested.spec)


def hold_status(now: int, state: ClusterState, service: Service) -> Wait | None:
    """Return why the service is held, or None if it is not."""
    return conditions.summarize(_waits(now, state, service)) if service.held else None


def hold_notes(now: int, state: ClusterState, service: Service) -> Iterator[str]:
    """Yield the lines of `explain` about the service's dependencies."""
    if service.held is None:
        goals = [conditions.describe(*item) for item in conditions.conditions_of(service).items()]
        if goals:
            yield f"before it replaces tasks, each update waits for {', '.join(goals)}"
        return
    subject = "first start" if service.awaits_start else "update"
    yield from (f"{subject} held: {wait.reason}" for wait in _waits(now, state, service))
    if not service.awaits_start:
        yield f"new tasks run the spec from before it; `swarmpy service rollback {service.name}` discards it"


def _waits(now: int, state: ClusterState, service: Service) -> list[Wait]:
    ahead = start_after.deadlines(now, state, service)
    unmet = dict(conditions.unmet(state, service))
    found = [Wait("waiting", f"waiting for {name} to start") for name in ahead if name.lower() not in unmet]
    found = conditions.waits(now, state, service) + found
    if _awaits_own_run(state, service):
        found.append(Wait("waiting", "waiting for its earlier run to end"))
    if found:
        return found
    try:
        without_hold(now, state, service)
    except ClusterError as error:
        return [Wait("blocked", f"it can no longer be applied: {error.message}")]
    return [Wait("waiting", "about to be released")]


def without_hold(now: int, state: ClusterState, service: Service) -> Service:
    """Return the service without its hold. A held update is admitted again, because another service may
    have taken its port. Raises ClusterError.
    """
    held = service.held
    if held is None or not held.spec:
        return replace(service, held=None)
    command = UpdateService(service=service.id, version=service.version, spec=held.spec, auth=held.auth)
    released, _ = services.apply_update(now, state, service, command)
    if released.spec_version != service.spec_version < held.spec_version:
        released = replace(released, spec_version=held.spec_version)  # clients know it as the job iteration
    released = replace(released, held=None)
    return released if held.skip_canary else staging.stage(now, state, service, released)
