"""`/swarmpy/v1/progress`: the state of several services' rollouts, from one read."""

from __future__ import annotations

import msgspec
from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.context import Route, Site
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.orchestrator.progress import finished_slots, gave_up, progress
from swarmpy.plan.orchestrator.restart_policy import ended_itself
from swarmpy.state.snapshot import Snapshot


class _Query(msgspec.Struct, frozen=True, rename="pascal"):
    services: tuple[str, ...] = ()


class Progress:
    """The handler."""

    def __init__(self, site: Site) -> None:
        self._site = site

    def routes(self) -> list[Route]:
        """Method, path and handler of each endpoint."""
        return [("POST", "/swarmpy/v1/progress", self.progress)]

    async def progress(self, request: web.Request) -> web.Response:
        """{"Services": [ID, ...]}; services that do not exist are left out."""
        ids = dict.fromkeys(body.convert(_Query, await body.read_object(request)).services)
        world = await self._site.control().world()
        found = (world.services[key] for key in ids if key in world.services)
        return render.respond({"services": [_progress(world, one) for one in found]})


def _is_failure(task: Task) -> bool:
    """Exiting with 0 counts if the task is restarted for it, because the service then never stays up."""
    return bool(task.status.err) or (not task.job and task.view.restart_policy.condition in ("", "any"))


def _update(world: Snapshot, service: Service) -> render.Json | None:
    """All tasks are searched for the error: the one that caused a rollback has another spec."""
    if service.update is None:
        return None
    failed = (task for task in world.tasks_of(service.id) if ended_itself(task) and task.status.err)
    last = max(failed, key=lambda task: task.state_since, default=None)
    return {
        "state": service.update.state,
        "message": service.update.message,
        "error": last.status.err if last else "",
    }


def _progress(world: Snapshot, service: Service) -> render.Json:
    counts = progress(world, service)
    tasks = [task for task in world.tasks_of(service.id) if task.spec_version == service.spec_version]
    failed = [task for task in tasks if ended_itself(task) and _is_failure(task)]
    pending = (task for task in tasks if task.status.state == TaskState.PENDING)
    return {
        "id": service.id,
        "name": service.name,
        "job": not mode_of(service).rolling,
        "total": counts.total,
        "running": counts.current,
        "completed": counts.completed,
        "converged": counts.converged,
        "finished": finished_slots(world, service),
        "gave_up": gave_up(world, service),
        "monitor": service.view.update.monitor,
        "update": _update(world, service),
        "pending": next((task.status.err for task in pending if task.desired <= TaskState.RUNNING), ""),
        "failures": [
            {
                "task": task.id,
                "slot": str(task.place),
                "error": task.status.err or "the container exited with 0",
            }
            for task in sorted(failed, key=lambda one: one.state_since)
        ],
    }
