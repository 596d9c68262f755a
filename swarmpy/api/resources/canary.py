"""`/swarmpy/v1/services/{id}/promote`, `/abort`, `/pause` and `/resume`, and the first two for a stack."""

from functools import partial

from aiohttp import web

from swarmpy.api import lookup, render
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError
from swarmpy.api.router import Route, Target
from swarmpy.model.commands import ControlUpdate, UpdateAction
from swarmpy.model.objects import Service
from swarmpy.plan.access.roles import DEPLOY
from swarmpy.plan.releases.history import stack_of


class CanaryApi:
    """Handlers that steer canaries and rolling updates."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route(
                "POST", "/swarmpy/v1/services/{id}/promote", partial(self.control_service, "promote"), DEPLOY
            ),
            Route("POST", "/swarmpy/v1/services/{id}/abort", partial(self.control_service, "abort"), DEPLOY),
            Route("POST", "/swarmpy/v1/services/{id}/pause", partial(self.control_service, "pause"), DEPLOY),
            Route(
                "POST", "/swarmpy/v1/services/{id}/resume", partial(self.control_service, "resume"), DEPLOY
            ),
            Route(
                "POST",
                "/swarmpy/v1/stacks/{name}/promote",
                partial(self.control_stack, "promote"),
                DEPLOY,
                Target.STACK,
            ),
            Route(
                "POST",
                "/swarmpy/v1/stacks/{name}/abort",
                partial(self.control_stack, "abort"),
                DEPLOY,
                Target.STACK,
            ),
        ]

    async def control_service(self, action: UpdateAction, request: web.Request) -> web.Response:
        """Apply the action to one service."""
        state = await self._context.control().read_state()
        return await self._submit(request, action, [lookup.service(state, request.match_info["id"])])

    async def control_stack(self, action: UpdateAction, request: web.Request) -> web.Response:
        """Apply the action to all canaries of a stack at once."""
        state = await self._context.control().read_state()
        stack = request.match_info["name"]
        if not (members := [service for service in state.services if stack and stack_of(service) == stack]):
            raise HttpError(404, f"stack {stack} not found: see 'swarmpy stack ls'")
        if not (services := [service for service in members if service.active_canary]):
            raise HttpError(
                400, f"stack {stack} has no canary to {action}: see 'swarmpy stack history {stack}'"
            )
        return await self._submit(request, action, services)

    async def _submit(
        self, request: web.Request, action: UpdateAction, services: list[Service]
    ) -> web.Response:
        ids = tuple(service.id for service in services)
        await self._context.submit(
            ControlUpdate(request_id=self._context.request_id(request), services=ids, action=action)
        )
        return render.json_response({"services": [{"id": one.id, "name": one.name} for one in services]})
