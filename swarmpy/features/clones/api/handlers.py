"""`/swarmpy/v1/stacks/{name}/clone`: makes a clone of a stack, or gives a clone the data again."""

from collections.abc import Callable

from aiohttp import web

from swarmpy.api import request as body
from swarmpy.api.audit import audit
from swarmpy.api.context import ApiContext
from swarmpy.api.resources.volumes import EVENTS, Output
from swarmpy.api.router import Route, Target
from swarmpy.plan.access.roles import DEPLOY
lazy from swarmpy.features.clones.api.cloning import Body, Cloning
lazy from swarmpy.features.snapshots.port.restic import Restic


class ClonesApi:
    """The request ends once the leader has the release, whose progress is in the clone's history."""

    def __init__(self, context: ApiContext, restic: Callable[[], Restic]) -> None:
        self._context = context
        self._restic = restic

    def routes(self) -> list[Route]:
        """Declare the route."""
        path = "/swarmpy/v1/stacks/{name}/clone"
        return [Route("POST", path, self.clone, DEPLOY, Target.STACK, audit="stack clone started")]

    async def clone(self, request: web.Request) -> web.StreamResponse:
        """Stream the progress until the release has started, and then an event with the key `clone`."""
        params = body.convert(Body, await body.read_required_object(request))
        source = request.match_info["name"]
        output = Output(request, EVENTS)
        async with output.reporting():
            result = await Cloning(self._context, self._restic, source, params, output.emit).start()
            await audit(
                request,
                stack=params.target,
                source=source,
                overwrite=params.overwrite,
                isolated=result["isolated"],
            )
            await output.emit({"clone": result})
        return output.response
