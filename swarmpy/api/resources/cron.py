"""`/swarmpy/v1/services/{id}/run` and `/runs`: start a job now, and list a scheduled job's runs."""

from aiohttp import web

from swarmpy.api import lookup, render
from swarmpy.api import request as body
from swarmpy.api.context import ApiContext
from swarmpy.api.router import Route
from swarmpy.model.commands import RunJob
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.objects import JobRun, Task
from swarmpy.plan.access.roles import DEPLOY, READ


class JobRunsApi:
    """Handlers for the runs of jobs."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("POST", "/swarmpy/v1/services/{id}/run", self.run, DEPLOY),
            Route("GET", "/swarmpy/v1/services/{id}/runs", self.runs, READ),
        ]

    async def run(self, request: web.Request) -> web.Response:
        """Start a run. With ?replace=true, one in progress is stopped."""
        replace = body.strict_flag(request, "replace")
        found = lookup.service(await self._context.control().read_state(), request.match_info["id"])
        command = RunJob(request_id=self._context.request_id(request), service=found.id, replace=replace)
        result = await self._context.submit(command)
        return render.json_response({"id": found.id, "iteration": int(result.id)})

    async def runs(self, request: web.Request) -> web.Response:
        """List the retained runs, newest first."""
        state = await self._context.control().read_state()
        found = lookup.service(state, request.match_info["id"])
        if found.runs is None:
            raise InvalidArgument(
                f"service {found.name} has no schedule, so it keeps no list of runs: see its tasks with "
                f"`swarmpy service ps {found.name}`"
            )
        tasks = sorted(state.tasks_of(found.id), key=lambda task: (task.created_at, task.id))
        return render.json_response({"runs": [_run(run, tasks) for run in reversed(found.runs.history)]})


def _run(run: JobRun, tasks: list[Task]) -> render.Json:
    times = {"scheduled_at": run.scheduled_at, "started_at": run.started_at, "ended_at": run.ended_at}
    return {
        "number": run.number,
        "state": run.state,
        "reason": run.reason,
        "iteration": run.iteration or None,
        **{key: render.timestamp(value) if value else None for key, value in times.items()},
        "tasks": [task.id for task in tasks if task.spec_version == run.iteration],
    }
