"""Explanations of service, task and node state: what is blocking progress and what would help."""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

from swarmpy.model.errors import NotFound
from swarmpy.model.images import pushed_id
from swarmpy.model.labels.lifecycle_hooks import PRE_STOP
from swarmpy.model.lifecycle import NodeState, TaskState, holds_resources
from swarmpy.model.objects import Node, Service, Task
from swarmpy.model.specs import SECOND, endpoint_view
from swarmpy.plan.admission import choices
from swarmpy.plan.admission.held_services import hold_notes
from swarmpy.plan.agent.tasks import readiness
from swarmpy.plan.allocator import ports as published
from swarmpy.plan.autoscale.notes import autoscale_notes
from swarmpy.plan.canary import status as canaries
from swarmpy.plan.canary.notes import canary_notes
from swarmpy.plan.cron.notes import schedule_notes, status_line
from swarmpy.plan.diagnostics import node_waits
from swarmpy.plan.diagnostics.outages import outage_of
from swarmpy.plan.diagnostics.unhealthy import health_notes
from swarmpy.plan.explanation import Explanation, TaskReport
from swarmpy.plan.lookup import references
from swarmpy.plan.network import host_conflicts
from swarmpy.plan.nodes import liveness
from swarmpy.plan.nodes.eligibility import ineligible_reason
from swarmpy.plan.orchestrator import completion, moves, stop_first, update
from swarmpy.plan.orchestrator.failures import (
    Failing,
    find_failing,
    inherited_check_notes,
    is_failure,
    log_task,
)
from swarmpy.plan.orchestrator.modes.registry import is_job_completion, mode_of
from swarmpy.plan.orchestrator.progress import compute_progress
from swarmpy.plan.orchestrator.promotion import start_time, stop_timeout, stopping_tasks
from swarmpy.plan.orchestrator.restart import replacement_reason
from swarmpy.plan.orchestrator.restart_policy import occupants
from swarmpy.plan.orchestrator.slots import Slot, new_task, service_slots
from swarmpy.plan.orchestrator.update_index import build_update_index
from swarmpy.plan.rebalance.notes import rebalance_notes
from swarmpy.plan.scheduler.explain import (
    cheapest_remedy,
    evaluate_nodes,
    format_bytes,
    format_cpus,
    last_resort_note,
)
from swarmpy.plan.scheduler.filters import build_node_info
from swarmpy.plan.scheduler.volumes import with_volume_waits
from swarmpy.plan.volume_lifecycle.inference import sharing_notes
from swarmpy.plan.volume_lifecycle.notes import describe_move, left_behind
from swarmpy.plan.volumes.mounts import moving_volume
from swarmpy.state.cluster_state import ClusterState

if TYPE_CHECKING:
    from swarmpy.plan.rules import Notes, Rules

NOTES: tuple[Notes, ...] = (
    autoscale_notes,
    schedule_notes,
    rebalance_notes,
    hold_notes,
    inherited_check_notes,
    canary_notes,
    sharing_notes,
    health_notes,
    choices.notes,
)
"""The core's sources of notes in an explanation. Features add theirs through `Rules.notes`."""


def explain(state: ClusterState, reference: str, now: int = 0, rules: Rules | None = None) -> Explanation:
    """Explain a service, task or node, given its full ID, name or unique ID prefix. If none matches, the
    features' explainers are asked.

    `now` (ns) shows how long tasks have run, because the state's own time stands still in an idle cluster.
    Raises NotFound, or InvalidArgument if the reference is ambiguous.
    """
    now = max(now, state.at)
    try:
        found = references.find_any(state, reference)
    except NotFound:
        if rules is not None:
            for explainer in rules.explainers:
                if explanation := explainer(now, state, reference, rules):
                    return explanation
        raise
    if isinstance(found, Service):
        return with_outage(state, found, explain_service(now, state, found, rules.notes if rules else ()))
    return explain_task(now, state, found) if isinstance(found, Task) else explain_node(state, found)


def with_outage(state: ClusterState, service: Service, explanation: Explanation) -> Explanation:
    """Begin the summary with the service's routes that nothing serves."""
    if (outage := outage_of(state, service)) is None:
        return explanation
    return replace(explanation, summary=f"{outage.summary}: {outage.advice}; {explanation.summary}")


# ---- services


def explain_service(now: int, state: ClusterState, service: Service, added: Iterable[Notes]) -> Explanation:
    """Explain what each of the service's tasks is waiting for, and what blocks the service as a whole."""
    slots = service_slots(state, service)
    mode = mode_of(service)
    shown = [*slots, *(Slot(task.slot, (task,)) for task in canaries.live_tasks(state, service))]
    reports = tuple(
        task_report(state, slot, task, now) for slot in shown for task in _visible_tasks(state, slot)
    )
    pending_task = next(
        (task for slot in shown for task in slot.live if task.status.state < TaskState.ASSIGNED), None
    )
    if pending_task is not None or not mode.per_node:
        sample = pending_task or new_task(state.at, state, service, len(slots) + 1, origin="explain")
        nodes, volume_remedy = with_volume_waits(state, sample, evaluate_nodes(state, sample))
    else:
        nodes = []
        volume_remedy = ""
    remedy = (volume_remedy or cheapest_remedy(nodes)) if pending_task is not None else ""
    counts = compute_progress(state, service)
    summary = f"{counts.running} of {counts.desired} tasks running"
    if not mode.rolling:
        summary = f"{counts.completed} of {counts.total} tasks completed, {counts.running} running"
    failing = find_failing(now, state, service, slots)
    trouble = _failure_suffix(failing, slots)
    summary += trouble
    if service.held:
        summary += f"; its {'first start' if service.awaits_start else 'update'} waits for dependencies"
    elif (canary := service.active_canary) is not None:
        summary += f"; a canary has {canary.percent}% of the traffic"
    if remedy and not volume_remedy:
        summary += f"; to schedule the rest: {remedy}"
    elif counts.converged and not (remedy or trouble or service.held or service.active_canary):
        summary += ": converged"
    if service.is_between_runs:
        summary = f"idle: {status_line(service)}"
    conflicts = host_conflicts.service_conflicts(state, service)
    if any(conflict.harmful for conflict in conflicts):
        summary += "; a published port has a problem"
    return Explanation(
        "service",
        service.id,
        service.name,
        summary,
        state.at,
        tuple(_without_remedy(report, remedy) for report in reports),
        tuple(nodes),
        remedy,
        (
            *_update_notes(state, service, slots),
            *(note for notes in (*NOTES, *added) for note in notes(now, state, service)),
            *_slot_notes(state, service, slots),
            *_port_notes(state, service),
            *left_behind(state, (task for slot in slots for task in slot.live)),
            *host_conflicts.messages(conflicts),
        ),
        log_task=failing.log_task if failing else "",
    )


def _without_remedy(report: TaskReport, remedy: str) -> TaskReport:
    """Drop the remedy that ends the pending reason of a volume wait. It is long, so it is stated once."""
    return replace(report, waits=tuple(wait.removesuffix(f": {remedy}") for wait in report.waits))


def _failure_suffix(failing: Failing | None, slots: Iterable[Slot]) -> str:
    unhealthy = sum(task.status.unhealthy for slot in slots for task in slot.live)
    suffix = f"; {unhealthy} unhealthy" if unhealthy else ""
    if failing is not None:
        suffix += f"; {'crash loop: ' if failing.looping else ''}{failing.summary}"
    return suffix


def _visible_tasks(state: ClusterState, slot: Slot) -> list[Task]:
    stopping = [
        task for task in slot.tasks if task.desired > TaskState.RUNNING and holds_resources(task.status.state)
    ]
    return slot.live + stopping


def _update_notes(state: ClusterState, service: Service, slots: list[Slot]) -> list[str]:
    status = service.update
    if status is not None and status.by_user:
        return [f"{status.message}: `swarmpy service resume {service.name}` continues it"]
    if status is not None and status.state == update.ROLLBACK_COMPLETED and not service.previous_spec:
        return ["the last update failed and was rolled back: the service runs the spec from before it"]
    if status is None or status.state in (update.COMPLETED, update.ROLLBACK_COMPLETED):
        return []
    if status.state in update.PAUSED_STATES:
        return [f"{status.message or 'the update is paused'}: the next service update resumes it"]
    config = update.effective_config(service)
    update_progress = build_update_index(state, service, slots).progress_at(state.at, config.delay)
    pace = f"{config.parallelism} at a time" if config.parallelism else "all at once"
    return [
        f"{status.message}: {len(update_progress.dirty)} slots remaining, {update_progress.in_flight} "
        f"updating, {len(update_progress.delayed)} in the {config.delay / SECOND:g} s delay ({pace}, "
        f"{config.order})"
    ]


def _slot_notes(state: ClusterState, service: Service, slots: list[Slot]) -> list[str]:
    notes: list[str] = []
    for slot in slots:
        if slot.live:
            continue
        for last in occupants(slot):
            if is_job_completion(service, last):
                continue
            if completion.has_completed(last):
                notes.append(f"{last.name}: {completion.NOTE}")
                continue
            policy = last.view.restart_policy
            limit = f" with at most {policy.max_attempts} attempts" if policy.max_attempts else ""
            notes.append(
                f"{last.name} is {last.status.state.api_name} and will not be replaced: its restart "
                f"policy is {policy.condition}{limit}"
            )
    if mode_of(service).per_node:
        for node in state.nodes:
            ineligible = ineligible_reason(service, node)
            if ineligible:
                notes.append(f"no task on node {node.hostname}: it {ineligible}")
    return notes


def _port_notes(state: ClusterState, service: Service) -> list[str]:
    return [
        f"port {port.published_port}/{port.protocol} is not published on nodes that use it for "
        f"{owner}: publish a different port"
        for one, port, owner in published.shadowed_ports(state)
        if one.id == service.id
    ]


# ---- tasks


def explain_task(now: int, state: ClusterState, task: Task) -> Explanation:
    """Explain one task."""
    service = state.services.get(task.service_id)
    slots = service_slots(state, service) if service is not None else []
    slot = next((slot for slot in slots if task in slot.tasks), Slot(task.slot, (task,)))
    waits_for_node = task.status.state < TaskState.ASSIGNED and task.desired <= TaskState.RUNNING
    nodes, volume_remedy = (
        with_volume_waits(state, task, evaluate_nodes(state, task)) if waits_for_node else ([], "")
    )
    remedy = (volume_remedy or cheapest_remedy(nodes)) if waits_for_node else ""
    report_entry = _without_remedy(task_report(state, slot, task, now), remedy)
    is_live = task.desired <= TaskState.RUNNING
    failing = find_failing(now, state, service, [slot]) if service is not None and is_live else None
    settled = f"{report_entry.state} on node {report_entry.node}{'' if failing else ', as desired'}"
    summary = ("; ".join(report_entry.waits) or settled) + (
        f"; its slot {failing.summary}" if failing else ""
    )
    if service is None:
        summary = f"its service was removed; {summary}"
    if remedy and not volume_remedy:
        summary += f"; to schedule it: {remedy}"
    logged = log_task(task if is_failure(task) else None)
    if failing:
        logged = failing.log_task
    return Explanation(
        "task",
        task.id,
        task.name,
        summary,
        state.at,
        (report_entry,),
        tuple(nodes),
        remedy,
        tuple(left_behind(state, [task])),
        log_task=logged,
    )


def task_report(state: ClusterState, slot: Slot, task: Task, now: int = 0) -> TaskReport:
    """Report a task's state and what it is waiting for."""
    node = state.nodes.get(task.node_id)
    waits, until = (
        _shutdown_waits(state, task)
        if task.desired > TaskState.RUNNING
        else _startup_waits(state, slot, task)
    )
    if delay := node_waits.of_task(max(now, state.at), state, task).text:
        waits.insert(0, delay)
    if node is not None and (deadline := liveness.down_deadline(state, node)) is not None:
        waits.append(
            f"node {node.hostname} is unresponsive: if this continues, it will be marked down and the "
            "task rescheduled"
        )
        until = until or deadline
    return TaskReport(
        task.id,
        task.name,
        task.status.state.api_name,
        task.desired.api_name,
        node.hostname if node else task.node_id,
        tuple(waits),
        until,
        task.status.err,
    )


def _shutdown_waits(cluster_state: ClusterState, task: Task) -> tuple[list[str], int]:
    state = task.status.state
    node = cluster_state.nodes.get(task.node_id)
    if not holds_resources(state):
        err = f" ({task.status.err})" if task.status.err else ""
        return [f"terminated: {state.api_name}{err}"], 0
    if node is None or node.status.state == NodeState.DOWN:
        name = node.hostname if node else task.node_id
        waits = [f"last seen {state.api_name} on node {name}, which is {'down' if node else 'gone'}"]
        if task.is_resumable:
            waits.append("it goes on running if the node returns before it is replaced")
        return waits, 0
    grace = task.view.container.grace_seconds
    hooks = " after its pre_stop hooks" if PRE_STOP in task.view.container.labels else ""
    return [f"stopping on node {node.hostname}, with a grace period of {grace:g} s{hooks}"], 0


def _startup_waits(cluster_state: ClusterState, slot: Slot, task: Task) -> tuple[list[str], int]:
    state = task.status.state
    node = cluster_state.nodes.get(task.node_id)
    waits: list[str] = []
    until = 0
    broken = replacement_reason(cluster_state, task)
    service = cluster_state.services.get(task.service_id)
    if service is not None and moves.is_displaced(cluster_state, task):
        if (replacement := slot.live[-1]).id == task.id:
            return [f"will be moved {_when_moved(cluster_state, task)}: {broken}"], 0
        if moves.prepares_first(service, slot.live):
            return [f"will stop once its replacement is prepared: {broken}"], 0
        until = moves.deadline(service, replacement) if moves.is_bounded(service) else 0
        return [f"will stop once its replacement runs: {broken}"], until
    if stop_first.LABEL in task.labels and state < TaskState.RUNNING:
        waits.append(
            f"stop-first, because it did not fit beside the old task: {task.labels[stop_first.LABEL]}"
        )
    if broken and state >= TaskState.ASSIGNED:
        return [f"will be replaced: {broken}"], 0
    if state < TaskState.ASSIGNED:
        waits.append(f"waiting for a node: {task.status.err or 'not scheduled yet'}")
    if task.only_pulls:
        waits.append("it only pulls the new image, and the old task runs until that has succeeded")
    if task.desired == TaskState.READY:
        start_at, reason = start_time(cluster_state, slot, task)
        until = start_at or 0
        stopping = stopping_tasks(cluster_state, slot, task)
        if task.not_before > cluster_state.at:
            waits.append("waiting for the restart delay")
        if stopping:
            names = ", ".join(item.name for item in stopping)
            limit = f"at most {stop_timeout(cluster_state, stopping) / SECOND:g} s"
            waits.append(f"waiting for {names} to stop ({reason if start_at is None else limit})")
    if task.reboot_wait is not None:
        return [*waits, task.reboot_wait.reason], task.reboot_wait.until
    hostname = node.hostname if node else task.node_id
    waits += _agent_waits(task, hostname, service.view.labels if service else {})
    return waits, until


def _when_moved(state: ClusterState, task: Task) -> str:
    volume = moving_volume(state, task)
    return f"with volume {volume.name}, {describe_move(state, volume)}" if volume else "in its turn"


def _agent_waits(task: Task, hostname: str, labels: Mapping[str, str]) -> list[str]:
    state = task.status.state
    container = task.view.container
    if state == TaskState.ASSIGNED:
        return [f"not yet accepted by node {hostname}"]
    if state in (TaskState.ACCEPTED, TaskState.PREPARING) and pushed_id(container):
        reported = task.status.message not in (TaskState.ACCEPTED.api_name, TaskState.PREPARING.api_name)
        step = (
            task.status.message if reported else "fetching the pushed image from a manager if it is missing"
        )
        return [f"preparing on node {hostname} ({step})"]
    if state in (TaskState.ACCEPTED, TaskState.PREPARING):
        return [f"preparing on node {hostname} (pulling image {container.image} if it is missing)"]
    if state == TaskState.READY and task.desired >= TaskState.RUNNING:
        return [f"about to start on node {hostname}"]
    if task.status.unhealthy and state is TaskState.RUNNING:
        return [f"running on node {hostname}, but fails its health check"]
    if waiting := readiness.reported_wait(task):
        return [f"started on node {hostname}, but gets no requests yet: {waiting}"]
    if state == TaskState.STARTING:
        test = container.healthcheck.test if container.healthcheck else ()
        if test and test[0] != "NONE":
            return [f"started on node {hostname}, but not healthy yet"]
        ports = readiness.awaited_ports(task.endpoint)
        routed = endpoint_view(task.endpoint).routed
        if (ports or routed) and (timeout := readiness.wait_timeout(labels, routed=routed)):
            awaited = "the ports of its routes" if routed else readiness.format_ports(ports)
            listens = f"waiting up to {timeout:g} s for it to listen on {awaited}"
            return [
                f"starting on node {hostname}: {listens} (an image with a health check must become healthy)"
            ]
        return [f"starting on node {hostname} (an image with a health check must become healthy)"]
    return []


# ---- nodes


def explain_node(cluster_state: ClusterState, node: Node) -> Explanation:
    """Explain whether a node accepts tasks, and which resources it has free."""
    info = build_node_info(node, 0, cluster_state.tasks_on(node.id))
    description = node.description
    status = node.status.message or node.status.state.api_name
    summary = (
        f"{'accepts new tasks' if info.ready else 'does not accept new tasks'}: {status}, "
        f"{node.view.availability}; {format_cpus(max(info.cpus, 0))} of "
        f"{format_cpus(description.nano_cpus)} CPU and {format_bytes(max(info.memory, 0))} of "
        f"{format_bytes(description.memory_bytes)} memory free; {info.active_tasks} "
        f"{'task' if info.active_tasks == 1 else 'tasks'}"
    )
    tasks = tuple(
        TaskReport(
            task.id,
            task.name,
            task.status.state.api_name,
            task.desired.api_name,
            node.hostname,
            err=task.status.err,
        )
        for task in cluster_state.tasks_on(node.id)
        if holds_resources(task.status.state)
    )
    if note := last_resort_note(node):
        summary += f"; {note}"
    return Explanation("node", node.id, node.hostname, summary, cluster_state.at, tasks)
