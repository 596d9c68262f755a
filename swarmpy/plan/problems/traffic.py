"""The problem of an update whose errors rose when it could no longer fail."""

from collections.abc import Iterator

from swarmpy.model.objects import Service
from swarmpy.plan.problem_types import EVENT_LIFETIME, Facts, Problem
from swarmpy.plan.releases import history
from swarmpy.state.cluster_state import ClusterState


def error_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the services whose errors rose after their last update."""
    for service in facts.state.indexes["service", "judged"].get("", {}).values():
        check = service.traffic_check
        if check is None or check.state != "worsened" or facts.now - check.since > EVENT_LIFETIME:
            continue
        stack = history.stack_of(service)
        cause = f"release {check.release} of stack {stack}" if check.release else "its update"
        if check.spec_version == service.spec_version:
            undo = _undo(facts.state, service, check.release)
            yield Problem(
                kind="errors",
                subject=f"{service.id}/{check.started_at}",
                name=service.name,
                severity="warning",
                label=f"More errors since {cause}",
                detail=check.reason,
                fix=f"{undo}; see 'swarmpy service logs {service.name}'",
                link=f"services/{service.id}",
                stack=stack,
                occurred_at=check.since,
            )


def _undo(state: ClusterState, service: Service, release: int) -> str:
    stack = history.stack_of(service)
    if release and (target := history.last_successful(state, stack, release)):
        return f"'swarmpy stack rollback --to {target.number} {stack}' undoes the release"
    if service.previous_spec and service.previous_spec_version != service.spec_version:
        return f"'swarmpy service rollback {service.name}' undoes the update"
    return "deploying the previous version again undoes the update"
