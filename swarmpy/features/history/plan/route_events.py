"""The timeline's events about failing routes and ejected tasks."""

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.features.history.plan import subjects
from swarmpy.model.objects import RouteHealth
from swarmpy.model.streams.records import Event
from swarmpy.plan.lookup.task_names import replica_on_node
from swarmpy.plan.orchestrator.enforcer import is_evicted
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids

ROUTE = "route-failed"
EJECTION = "task-ejected"


def route_events(old: ClusterState, new: ClusterState) -> Iterator[Event]:
    """Yield an event when it begins, and again with its end."""
    for key in sorted(changed_ids(old.route_health, new.route_health)):
        before = {(event.variant, event.at): event for event in _recorded(old, key)}
        after = {(event.variant, event.at): event for event in _recorded(new, key)}
        for place, event in (before | after).items():
            if place not in before or place not in after:
                yield replace(event, end=max(event.at, new.at))


def path_moves(old: ClusterState, new: ClusterState) -> Iterator[Event]:
    """Yield an event for each task that begins to move because of a broken overlay path."""
    for key in sorted(changed_ids(old.tasks, new.tasks)):
        before, task = old.tasks.get(key), new.tasks.get(key)
        if before is None or task is None or is_evicted(before) or not is_evicted(task):
            continue
        node = old.nodes.get(task.node_id)
        verdict = node.description.path_verdict if node else None
        service = new.services.get(task.service_id)
        if verdict and service and service.id in verdict.leaving:
            yield Event(
                kind=EJECTION,
                subject=subjects.of_service(service),
                variant=task.id,
                at=task.updated_at,
                end=task.updated_at,
                text=f"task {replica_on_node(new, task)} was replaced",
                details=(task.status.err,),
                nodes=(node_name(new, task.node_id),),
                failed=True,
            )


def _recorded(state: ClusterState, service_id: str) -> Iterator[Event]:
    service = state.services.get(service_id)
    if service is None:
        return
    health = state.route_health.get(service_id) or RouteHealth(id=service_id)
    subject = subjects.of_service(service)

    def event(kind: str, at: int, text: str, evidence: str, *nodes: str) -> Event:
        began = Event(kind=kind, subject=subject, variant=text, at=at, end=at, text=text, failed=True)
        return replace(began, details=(evidence,), nodes=nodes)

    for failure in health.failures:
        yield event(ROUTE, failure.since, f"requests to {failure.route} kept failing", failure.evidence)
    replaced_at = {one.task: one.at for one in health.replacements}
    for ejection in health.ejections:
        if task := state.tasks.get(ejection.task):
            name = replica_on_node(state, task)
            node = node_name(state, task.node_id)
            yield event(EJECTION, ejection.since, f"task {name} was ejected", ejection.evidence, node)
            if task.id in replaced_at:
                yield event(
                    EJECTION, replaced_at[task.id], f"task {name} was replaced", ejection.evidence, node
                )
