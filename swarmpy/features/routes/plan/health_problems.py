"""The problems of failing routes and ejected tasks."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.model.objects import Ejection, Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan.lookup.task_names import replica_on_node
from swarmpy.plan.orchestrator.enforcer import is_evicted
from swarmpy.plan.problem_types import MINUTE, Facts, Problem
from swarmpy.plan.releases.history import stack_of
from swarmpy.state.cluster_state import ClusterState

DELAYS = {"error": 45 * SECOND, "unavailable": 2 * MINUTE, "requests": 2 * MINUTE, "busy": 5 * MINUTE}
"""How long an ejection must last to be notified. A bad moment or a slow URL causes shorter ones."""


def health_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the failing routes and the ejected tasks."""
    for health in facts.state.route_health:
        if service := facts.state.services.get(health.id):
            yield from _problems(facts.state, service)


def health_notes(_now: int, state: ClusterState, service: Service) -> Iterator[str]:
    """Yield the same for `explain`."""
    if service.id in state.route_health:
        for problem in _problems(state, service):
            yield f"{problem.kind} {problem.name}: {problem.label.lower()}: {problem.detail}"


def _problems(state: ClusterState, service: Service) -> Iterator[Problem]:
    health = state.route_health[service.id]
    for failure in health.failures:
        yield Problem(
            kind="route",
            subject=failure.route,
            name=failure.route,
            severity="critical",
            label="Requests are failing",
            detail=failure.evidence,
            fix=f"see 'swarmpy route logs' and 'swarmpy service logs {service.name}'",
            link=f"services/{service.id}",
            stack=stack_of(service),
            delay=0,
        )
    for ejection in health.ejections:
        if task := state.tasks.get(ejection.task):
            yield Problem(
                kind="replica",
                subject=f"{service.id}/{task.slot_key}",
                name=replica_on_node(state, task),
                severity="warning",
                label="Gets no requests",
                detail=f"{ejection.evidence}; {_outlook(task, ejection)}",
                fix=f"see 'swarmpy service logs {task.id}'",
                link=f"services/{service.id}",
                stack=stack_of(service),
                node_id=task.node_id,
                delay=DELAYS[ejection.cause],
            )


def _outlook(task: Task, ejection: Ejection) -> str:
    if ejection.kept_because:
        return f"it is not replaced, because {ejection.kept_because}"
    if is_evicted(task):
        return "it is being replaced"
    wait = "a minute" if ejection.cause == "error" else "5 minutes"
    return f"it will be replaced after {wait} or more, unless it recovers"
