"""The problem of a task that was killed because its node ran out of memory."""

from collections.abc import Iterator

from swarmpy.features.memory.plan.reports import limit_advice
from swarmpy.model import status_text
from swarmpy.model.objects import Task
from swarmpy.plan.problem_types import EVENT_LIFETIME, Facts, Problem
from swarmpy.plan.releases.history import stack_of


def kill_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the last kill in each version of a service, so that a crash loop is notified once."""
    state = facts.state
    killed = state.indexes["task", "out-of-memory"].get("", {}).values()
    latest: dict[str, Problem] = {}
    for task in sorted(killed, key=lambda task: task.state_since):
        service = state.services.get(task.service_id)
        kill = _kill_of(task)
        if service is None or kill is None or facts.now - task.state_since > EVENT_LIFETIME:
            continue
        node = state.nodes.get(task.node_id)
        subject = f"{service.id}/{task.spec_version}"
        latest[subject] = Problem(
            kind="memory-kill",
            subject=subject,
            name=service.name,
            severity="warning",
            label="Killed for memory",
            detail=f"a task was killed on {node.hostname if node else 'a removed node'}: {kill.evidence}",
            fix=kill.remedy,
            link=f"services/{service.id}",
            stack=stack_of(service),
            occurred_at=task.state_since,
            superseded=task.view != service.view.task_template,
        )
    yield from latest.values()


def _kill_of(task: Task) -> status_text.GuardKill | None:
    """Return None for a kill by the kernel that the task's own limit explains."""
    kill = status_text.guard_kill(task.status.err)
    if kill or task.view.resources.limits.memory_bytes:
        return kill
    remedy = f"find the service that grew with 'swarmpy stats', and {limit_advice('SIZE')}"
    return status_text.GuardKill("the node ran out of memory, and the kernel chose it", remedy)
