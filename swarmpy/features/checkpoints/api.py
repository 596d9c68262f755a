"""`/swarmpy/v1/services/{id}/restore`: returns a service to the image and the data of its checkpoint."""

from aiohttp import web

from swarmpy.api import lookup
from swarmpy.api.audit import audit
from swarmpy.api.context import ApiContext
from swarmpy.api.resources.volumes import EVENTS, Output
from swarmpy.api.router import Route
from swarmpy.features.checkpoints.plan.admission import restore_command
from swarmpy.model.errors import FailedPrecondition
from swarmpy.plan.access.roles import DEPLOY
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes import checkpoints

POLL_INTERVAL = 2.0
"""Seconds after which the state is read again, although this manager has seen no change."""


class CheckpointsApi:
    """The request streams the progress. The restore does not depend on it."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the route."""
        phrase = "checkpoint restore requested"
        return [Route("POST", "/swarmpy/v1/services/{id}/restore", self.restore, DEPLOY, audit=phrase)]

    async def restore(self, request: web.Request) -> web.StreamResponse:
        """Start the restore, and wait until the data is back."""
        output = Output(request, EVENTS)
        async with output.reporting():
            state = await self._context.control().read_state()
            service = lookup.service(state, request.match_info["id"])
            command = restore_command(state, service, self._context.request_id(request))
            result = await self._context.submit(command)
            await audit(request, service=service.name)
            for warning in result.warnings:
                await output.emit({"warning": warning})
            await output.emit({"message": f"Stopping service {service.name} to put its data back"})
            await output.emit({"message": f"Restored: {await self._wait(command.checkpoint)}"})
        return output.response

    async def _wait(self, key: str) -> str:
        """Return what the restore has done. Raises FailedPrecondition if it is refused or held up."""
        control = self._context.control()
        state = await control.read_state()
        while (checkpoint := state.checkpoints.get(key)) and checkpoint.phase == "restoring":
            if checkpoint.reason or not is_reachable(state.nodes.get(checkpoint.node_id)):
                reason = checkpoint.reason or "its node is down"
                raise FailedPrecondition(f"the data is not back yet: {reason}. The cluster keeps trying")
            state = await control.wait_changed(state.version, timeout=POLL_INTERVAL)
        if checkpoint is None or checkpoint.phase == "discarding":
            raise FailedPrecondition("the image is back, but the copy of the data was given up")
        if checkpoint.phase != "restored":
            raise FailedPrecondition(f"the image is back, but not the data: {checkpoint.reason}")
        return checkpoints.describe(state, checkpoint)
