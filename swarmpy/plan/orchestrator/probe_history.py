"""Whether the last version that served passed its readiness probes, going by the tasks.

A failed release may crash or answer with errors for days. That does not change the answer, because the reaper
keeps the last task that passed before that release.
"""

from collections.abc import Iterable, Sequence

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.model.route_probes import passes
from swarmpy.plan.orchestrator.restart_policy import exited_on_its_own


def has_run(task: Task) -> bool:
    """Return whether the task runs or has run."""
    return bool(task.ran_for) or task.status.state is TaskState.RUNNING


def last_to_run(tasks: Iterable[Task]) -> Task | None:
    """Return the task that runs or else has run most recently, if any has."""
    return max(filter(has_run, tasks), key=_recency, default=None)


def last_to_pass(route: str, tasks: Sequence[Task]) -> Task | None:
    """Return the latest task that passed the route's probe, unless a later one has served without a probe."""
    ran = (task for task in tasks if has_run(task) and not task.is_canary)
    for task in sorted(ran, key=_recency, reverse=True):
        status = dict(task.status.answers).get(route, 0)
        if passes(status):
            return task
        if not status and not exited_on_its_own(task):
            break
    return None


def reference_tasks(service: Service, tasks: Sequence[Task]) -> set[str]:
    """Return the IDs of the tasks that updates are judged against.

    These are the last task to pass each route's probe. Until an update has completed, they also include the
    previous version's last task to pass, whose requests are the update's baseline, and the task that stores
    the probe from before the update.
    """
    groups = [tasks]
    probed: list[Task] = []
    if service.update is None or not service.update.completed_at:
        groups.append([task for task in tasks if task.spec_version == service.previous_spec_version])
        probed = [task for task in tasks if task.last_probe and task.last_probe.errors][-1:]
    answered = {address for task in tasks for address, _ in task.status.answers}
    addresses = [route.address for route in service.view.routes if route.address in answered]
    found = (last_to_pass(address, group) for address in addresses for group in groups)
    return {task.id for task in (*found, *probed) if task}


def has_regressed(service: Service, tasks: Sequence[Task]) -> bool:
    """Return whether the current version has only answered with errors where an earlier one passed."""
    current = [task for task in tasks if task.spec_version == service.spec_version]
    answered = {route for task in current for route, _ in task.status.answers}
    last_passes = (last_to_pass(route, tasks) for route in answered)
    return any(task and task not in current for task in last_passes)


def _recency(task: Task) -> tuple[bool, int, str]:
    return task.status.state is TaskState.RUNNING, task.state_since, task.id
