"""A service's canary as JSON, for progress and the dashboard. The candidate's spec is not part of it."""

from typing import Any

import msgspec

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service
from swarmpy.plan.canary import notes, status
from swarmpy.plan.orchestrator.failures import log_task
from swarmpy.plan.orchestrator.restart_policy import exited_on_its_own
from swarmpy.plan.orchestrator.slots import is_stopped
from swarmpy.state.cluster_state import ClusterState


def canary_status(state: ClusterState, service: Service) -> dict[str, Any] | None:
    """Render the running or last canary, if there is one. Times are in ns."""
    if (canary := service.canary) is None:
        return None
    tasks = [
        one for one in state.tasks_of(service.id) if one.is_canary and one.spec_version == canary.spec_version
    ]
    live = [task for task in tasks if canary.active and task.desired is TaskState.RUNNING]
    step = status.current_step(canary)
    return {
        "id": canary.spec_version,
        "state": canary.state,
        "active": canary.active,
        "steps": canary.steps,
        "step": canary.step + 1,
        "step_count": status.step_count(canary),
        "step_started_at": canary.step_started_at,
        "percent": canary.percent,
        "needs_promotion": canary.active and bool(canary.step_started_at) and not step.duration,
        "image": service.requested.view.task_template.container.image if canary.active else "",
        "running": sum(task.status.state is TaskState.RUNNING for task in live),
        "desired": status.wanted_tasks(service, canary) if canary.active else 0,
        "pending": next((task.status.err for task in live if task.status.state is TaskState.PENDING), ""),
        "stopping": sum(task.desired > TaskState.RUNNING and not is_stopped(state, task) for task in tasks),
        "log_task": log_task(next(filter(exited_on_its_own, tasks), None)),
        "summary": notes.summary(service, canary),
        "reason": canary.reason,
        "stable": msgspec.structs.asdict(canary.stable),
        "candidate": msgspec.structs.asdict(canary.candidate),
        "decisions": [msgspec.structs.asdict(decision) for decision in canary.decisions],
    }
