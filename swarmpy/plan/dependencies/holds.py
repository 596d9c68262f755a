"""Placing holds: what admission stores for a service that has dependencies.

A held update is kept beside the service's spec, not in it. The orchestrator, the allocator and the network
tables therefore keep working from the released spec without knowing of holds.
"""

from msgspec.structs import replace

from swarmpy.model.labels import dependencies
from swarmpy.model.objects import DependencyHold, Service
from swarmpy.model.specs import compact_json, parse_spec
from swarmpy.plan.dependencies import repeated_runs, start_after
from swarmpy.plan.dependencies.conditions import conditions_of
from swarmpy.plan.lookup.autoscale_policy import adopt_spec, with_replicas
from swarmpy.plan.orchestrator.slots import changes_endpoint, is_template_dirty, spec_parts
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids


def is_awaited(state: ClusterState, service: Service) -> bool:
    """Return whether another service's first start or update waits for this one to run."""
    waiting = (other.requested for other in state.held_services())
    return any(service.name.lower() in dependencies.predecessors(other.view.labels) for other in waiting)


def changed_dependencies(old: ClusterState, new: ClusterState) -> set[str]:
    """Return the IDs of the services for which another has begun or ceased to wait with a condition."""
    names: set[str] = set()
    for key in changed_ids(old.services, new.services):
        versions = (state.services.get(key) for state in (old, new))
        before, after = (conditions_of(service) if service else {} for service in versions)
        names.update(name for name, _ in before.items() ^ after.items())
    return {service.id for service in map(new.service_named, names) if service is not None}


def hold_start(now: int, service: Service) -> Service:
    """Hold a new service if it has dependencies. If they are met, the same batch releases it."""
    if not (dependencies.from_labels(service.view.labels) or dependencies.predecessors(service.view.labels)):
        return service
    return replace(service, held=DependencyHold(since=now))


def hold_update(now: int, state: ClusterState, old: Service, new: Service) -> Service:
    """Return what to store for an update from `old` to `new`: `new`, or `old` with `new` held.

    Only an update that would replace tasks is held. Its replica count applies at once.
    """
    new_tasks = new.spec_version != old.spec_version or spec_parts(new.spec)[0] != spec_parts(old.spec)[0]
    new_tasks |= changes_endpoint(old.spec, new.spec)
    if new_tasks:
        old = replace(old, rolled_back_at=0)
        new = replace(new, rolled_back_at=0)
    if old.awaits_start:
        return replace(new, held=DependencyHold(since=now))
    unheld = replace(new, held=None)
    if not new_tasks:
        return unheld
    hold = DependencyHold(since=now, spec=new.spec, spec_version=new.spec_version, auth=new.auth)
    must_wait = conditions_of(unheld) or start_after.deadlines(now, state, replace(old, held=hold))
    if not (must_wait or repeated_runs.awaits_current_run(state, old, new.spec)):
        return unheld
    if new.view.mode.api_name == "replicated":
        latest = old.requested
        count = new.view.replicas
        if old.held and latest.view.replicas != count and with_replicas(latest, count).view == new.view:
            hold = replace(hold, since=old.held.since)  # scaling does not accept a dependency's rollback
        old = adopt_spec(with_replicas(old, count), count)
    return replace(old, held=hold)


def relabelled_spec(old: Service, new: Service) -> str:
    """Return the released spec with the label changes of an update, if the update changes no tasks of the
    held update.

    Return "" for any other update, and for a job that would run again.
    """
    latest = old.requested
    if (
        latest is old
        or is_template_dirty(latest, *spec_parts(new.spec))
        or (old.view.is_job and not old.runs)
    ):
        return ""
    before = latest.view.labels
    after = new.view.labels
    raw = parse_spec(old.spec)
    kept = {key: value for key, value in old.view.labels.items() if before.get(key) == after.get(key)}
    raw["Labels"] = kept | {key: value for key, value in after.items() if before.get(key) != value}
    return compact_json(raw) if before != after else ""
