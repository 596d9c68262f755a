"""`/swarmpy/v1/services/{id}/confirm-password`: a database has the password of its variable."""

from aiohttp import web

from swarmpy.api import lookup, render
from swarmpy.api.context import ApiContext
from swarmpy.api.router import Route
from swarmpy.model.commands import ConfirmPassword
from swarmpy.plan.access.roles import DEPLOY


class PasswordsApi:
    """The handler that ends the risk of a changed password."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the route."""
        return [Route("POST", "/swarmpy/v1/services/{id}/confirm-password", self.confirm, DEPLOY)]

    async def confirm(self, request: web.Request) -> web.Response:
        """Take the service's present passwords for those of its data."""
        found = lookup.service(await self._context.control().read_state(), request.match_info["id"])
        command = ConfirmPassword(request_id=self._context.request_id(request), service=found.id)
        result = await self._context.submit(command)
        return render.json_response({"id": found.id, "warnings": list(result.warnings)})
