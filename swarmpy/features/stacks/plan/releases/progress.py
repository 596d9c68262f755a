"""What a running release waits for, and which tasks have made one fail."""

from collections.abc import Iterable, Iterator

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Release, ReleaseData, Service, Task
from swarmpy.plan.diagnostics.explain import task_report
from swarmpy.plan.diagnostics.release_outcome import Verdict, judge_services
from swarmpy.plan.lookup import needs
from swarmpy.plan.orchestrator import failures
from swarmpy.plan.orchestrator.slots import service_slots
from swarmpy.plan.volumes import checkpoints
from swarmpy.state.cluster_state import ClusterState

_DATA_PHASES = {
    "reading": "reading the snapshot, while the stack runs",
    "stopping": "stopping the stack, and keeping its present data",
    "replacing": "replacing the volumes",
    "undoing": "putting the present data back",
}
_CREATION_PHASES = {
    "reading": "reading the snapshot",
    "stopping": "creating the volumes",
    "replacing": "creating the volumes",
    "undoing": "removing the volumes again",
}


def describe(state: ClusterState, name: str, verdict: Verdict) -> str:
    """Return a service's progress and, while it is not done, what one of its tasks waits for."""
    service = state.service_named(name)
    if verdict.state != "running" or service is None or service.held:
        return verdict.text
    cause = checkpoints.progress_note(state, service) or next(_task_waits(state, service), "")
    return f"{verdict.text}; {cause}" if cause else verdict.text


def describe_data(data: ReleaseData) -> str:
    """Return what a rollback or a clone is doing about its volumes."""
    text = (_CREATION_PHASES if data.creates else _DATA_PHASES)[data.phase]
    begun = [index for index, one in enumerate(data.volumes) if one.copied >> 20]
    if data.phase == "reading" and begun:  # they are read in their order
        read = sum(one.total for one in data.volumes[: begun[-1]]) + data.volumes[begun[-1]].copied
        text += f" ({read >> 20:,} of {sum(one.total for one in data.volumes) >> 20:,} MiB)"
    return text + (f": {data.error}" if data.error else "")


def _task_waits(state: ClusterState, service: Service) -> Iterator[str]:
    for slot in service_slots(state, service):
        for task in slot.live:
            report = task_report(state, slot, task)
            yield from report.waits
            if task.job and task.status.state == TaskState.RUNNING:
                yield f"it is running on node {report.node}"


def running_jobs(state: ClusterState, release: Release) -> list[str]:
    """Return the names of the jobs that the release has started, and that have a running task."""
    return [
        service.name
        for service in filter(None, map(state.service_named, release.changed))
        if service.view.is_job
        and service.runs is None
        and any(task.status.state == TaskState.RUNNING for task in state.tasks_of(service.id))
    ]


def awaited_workers(now: int, state: ClusterState, release: Release) -> list[str]:
    """Return the services that a release waits for, if it waits only for old workers to finish their work.

    They excuse errors for an ordinary stop's time. After twice that, the routes would have shown a fault.
    """
    verdicts = judge_services(now, state, release)
    services = list(filter(None, map(state.service_named, verdicts)))
    entries = [one for one in services if one.view.routes or one.ports]
    waiting = [one for one in services if verdicts[one.name].state != "succeeded"]
    latest = now - 2 * needs.ORDINARY_STOP
    for service in waiting:
        overdue = (task for task in state.tasks_of(service.id) if task.created_at <= latest)
        is_worker = any(needs.awaits_worker(state, task, entries) for task in overdue)
        if not is_worker or service in entries or verdicts[service.name].state == "failed":
            return []
    return [] if release.steps or release.route_failure else [one.name for one in waiting]


def failed_tasks(state: ClusterState, services: Iterable[str]) -> Iterator[Task]:
    """Yield for each of these services the last failed task of its latest change that may have logs."""
    for service in filter(None, map(state.service_named, services)):
        failed = failures.update_failures(state, service)
        canary = service.canary
        if not failed and canary is not None and canary.state == "aborted":
            tried = (task for task in state.tasks_of(service.id) if task.spec_version == canary.spec_version)
            failed = list(filter(failures.is_failure, tried))
        if with_logs := list(filter(failures.log_task, failed)):
            yield max(with_logs, key=lambda task: task.state_since)
