"""`/swarmpy/v1/stacks/{name}/runs`: add a service behind a profile from the commit that a stack runs."""

from typing import Annotated

import msgspec
from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.audit import audit
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.router import Route, Target
from swarmpy.features.git.plan import status
from swarmpy.model.commands import RequestRun
from swarmpy.plan.access.roles import DEPLOY

PATH = "/swarmpy/v1/stacks/{name}/runs"


class _Body(msgspec.Struct, rename="pascal", forbid_unknown_fields=True):
    service: Annotated[str, msgspec.Meta(pattern=r"^[a-zA-Z0-9._-]{1,63}\Z")]
    no_deps: bool = False


class RunsApi:
    """Handlers for the builds that `swarmpy run` asks for."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        own = Target.STACK_OR_PREVIEW
        return [
            Route("POST", PATH, self.create, DEPLOY, own, audit="stack run requested"),
            Route("GET", PATH + "/{id}", self.inspect, DEPLOY, own),
        ]

    async def create(self, request: web.Request) -> web.Response:
        """Ask the leader to load the commit and add the service."""
        stack = request.match_info["name"]
        params = body.convert(_Body, await body.read_required_object(request))
        command = RequestRun(stack=stack, service=params.service, no_deps=params.no_deps)
        with plain_errors():
            result = await self._context.submit(command)
        await audit(request, stack=stack, service=params.service)
        return render.json_response({"id": result.id}, status=201)

    async def inspect(self, request: web.Request) -> web.Response:
        """Return the build's state and log."""
        state = await self._context.control().read_state()
        for build in status.runs_of(state, request.match_info["name"]):
            if build.id == request.match_info["id"]:
                reply = {"state": build.state, "reason": build.reason, "log": status.log_of(build)}
                return render.json_response(reply)
        raise HttpError(404, "the run has been replaced by another, or its stack was unfollowed: try again")
