"""`/swarmpy/v1/progress`: rollout status of several services from one read."""

import msgspec
from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.audit import UNAUDITED
from swarmpy.api.context import ApiContext
from swarmpy.api.render_canary import canary_status
from swarmpy.api.router import Route
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.plan.access.roles import READ
from swarmpy.plan.admission.held_services import hold_status
from swarmpy.plan.agent.tasks.readiness import reported_wait
from swarmpy.plan.cron.notes import status_line
from swarmpy.plan.dependencies.conditions import awaits_promotion
from swarmpy.plan.diagnostics import failing_sites, node_waits, release_outcome
from swarmpy.plan.diagnostics.outages import outage_of
from swarmpy.plan.diagnostics.unhealthy import hung_start, slow_start
from swarmpy.plan.lookup.stacks import judged_with
from swarmpy.plan.network import host_conflicts
from swarmpy.plan.orchestrator.failures import find_failing, log_task, open_failures, update_failures
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.orchestrator.progress import (
    compute_progress,
    count_finished_slots,
    count_stopping,
    has_exhausted_restarts,
)
from swarmpy.plan.orchestrator.slots import service_slots
from swarmpy.plan.orchestrator.update import COMPLETED
from swarmpy.plan.orchestrator.update_failures import UPDATING
from swarmpy.plan.releases import history
from swarmpy.plan.volume_lifecycle.image_volumes import deployment_warnings
from swarmpy.plan.volumes import checkpoints, conversions
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.api import propagation


class _ProgressBody(msgspec.Struct, frozen=True, rename="pascal"):
    services: tuple[str, ...] = ()
    conflicts: bool = False
    release: int | None = None
    """Asks for the verdicts of the release with this number, in the stack of the first service."""
    propagation: int | None = None
    """Asks only what has yet to follow this version of the cluster state. 0 is the present one."""


class ProgressApi:
    """Handler for /swarmpy/v1/progress."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [Route("POST", "/swarmpy/v1/progress", self.progress, READ, audit=UNAUDITED)]

    async def progress(self, request: web.Request) -> web.Response:
        """Report progress for {"Services": [ID, ...]}. Unknown services are omitted."""
        query = body.convert(_ProgressBody, await body.read_object(request))
        state = await self._context.control().read_state()
        found = [state.services[key] for key in dict.fromkeys(query.services) if key in state.services]
        now = max(self._context.clock.now(), state.at)
        if query.propagation is not None:
            version = min(query.propagation, state.version) if query.propagation > 0 else state.version
            pending = await propagation.status(now, self._context.control(), state, found, version)
            return render.json_response({"services": [], "propagation": pending})
        statuses = [_progress(now, state, item) | _conversion(now, state, item) for item in found]
        for status, service in zip(statuses, found, strict=True):
            status.update(_checkpoint(state, service) | _node_wait(now, state, service))
        if query.release is not None and found:
            verdicts = _verdicts(now, state, found, query.release)
            for status in statuses:
                status["verdict"] = verdicts.get(status["name"])
        if query.conflicts:  # only on request, because it is too slow to poll for large port ranges
            for status, service in zip(statuses, found, strict=True):
                status["conflicts"] = host_conflicts.service_warnings(state, None, service)
        return render.json_response({"services": statuses})


def _verdicts(now: int, state: ClusterState, services: list[Service], number: int) -> dict[str, render.Json]:
    """Return the verdicts by service name, or none if a later release has replaced that one."""
    release = history.latest(state, history.stack_of(services[0]))
    if release is None or release.number != number:
        return {}
    members = (service for service in services if history.stack_of(service) == release.stack)
    return {
        name: {"state": "running" if verdict.is_rolling_back else verdict.state, "text": verdict.text}
        for name, verdict in release_outcome.judge_each(now, state, release, members).items()
    }


def _error(task: Task) -> str:
    return task.status.err or "the container exited with 0"


def _update_status(state: ClusterState, service: Service) -> render.Json | None:
    """Render the update status."""
    if service.update is None:
        return None
    last = max(update_failures(state, service), key=lambda task: task.state_since, default=None)
    status: render.Json = {"state": service.update.state, "message": service.update.message}
    if service.update.by_user:
        status["by_user"] = True
    release = judged_with(state, service) if service.update.state in (UPDATING, COMPLETED) else None
    if service.awaits_verdict and service.traffic_check:
        status["judging"] = service.traffic_check.reason
    elif release and release.route_check and release.source == "api":  # a deployment waits for its release
        status["judging"] = release.route_check.reason
    return status | {"error": _error(last) if last else "", "log_task": log_task(last)}


def _conversion(now: int, state: ClusterState, service: Service) -> render.Json:
    """Return the fields that a volume's conversion overrides. A client that knows none then waits too."""
    conversion = conversions.of_service(now, state, service)
    if conversion is None:
        return {}
    summary = conversion.summary
    if conversion.stalled and not conversion.required:
        return {"warnings": [*deployment_warnings(state, service), summary]}
    return {
        "conversion": {"summary": summary, "stalled": conversion.stalled},
        "converged": False,
        "pending": summary if conversion.stalled else "",
        "starting": summary,
    }


def _checkpoint(state: ClusterState, service: Service) -> render.Json:
    """Return the fields that a checkpoint adds. While it is put back, clients have no reason to give up."""
    fields: render.Json = {}
    if note := checkpoints.progress_note(state, service):
        checkpoint = checkpoints.of_service(state, service.name)
        is_routine = checkpoint is not None and checkpoint.phase in ("copying", "ready")
        fields["copying" if is_routine else "checkpoint"] = note
    if checkpoints.is_at_work(state, service):
        fields |= {"converged": False, "gave_up": False, "pending": ""}
    return fields


def _node_wait(now: int, state: ClusterState, service: Service) -> render.Json:
    wait = node_waits.of_service(now, state, service)
    return {"node_wait": {"summary": wait.text, "stalled": wait.is_stalled}} if wait.text else {}


def _progress(now: int, state: ClusterState, service: Service) -> render.Json:
    counts = compute_progress(state, service)
    tasks = [task for task in state.tasks_of(service.id) if task.spec_version == service.spec_version]
    slots = service_slots(state, service)
    failed = open_failures(now, state, service, slots)
    pending = (task for task in tasks if task.status.state == TaskState.PENDING)
    held = hold_status(now, state, service)
    return {
        "id": service.id,
        "name": service.name,
        "job": not mode_of(service).rolling,
        **({} if service.runs is None else {"schedule": status_line(service)}),
        "total": counts.total,
        "running": counts.current,
        "outdated": counts.running - counts.current,
        "stopping": count_stopping(state, service),
        "completed": counts.completed,
        "converged": counts.converged,
        "finished": count_finished_slots(state, service),
        "gave_up": has_exhausted_restarts(state, service),
        "warnings": deployment_warnings(state, service),
        "site_failure": failing_sites.of_service(state, service),
        "monitor": service.view.update.monitor,
        "update": _update_status(state, service),
        "held": held and {"state": held.state, "reason": held.reason, "first_start": service.awaits_start},
        "outage": msgspec.to_builtins(outage_of(state, service)),
        "canary": canary_status(state, service),
        "awaits_promotion": awaits_promotion(now, state, service),
        "pending": next((task.status.err for task in pending if task.desired <= TaskState.RUNNING), ""),
        "starting": next(filter(None, map(reported_wait, state.tasks_of(service.id))), ""),
        "hung_start": hung_start(state, service),
        "slow_start": slow_start(state, service),
        "failing": msgspec.to_builtins(find_failing(now, state, service, slots)),
        "failures": [
            {
                "task": task.id,
                "slot": str(task.slot_key),
                "error": _error(task),
            }
            for task in sorted(failed, key=lambda item: item.state_since)
        ],
    }
