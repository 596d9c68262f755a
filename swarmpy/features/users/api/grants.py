"""`/swarmpy/v1/grants` and `/swarmpy/v1/permissions`: the grants of stacks, and what the caller may do."""

import msgspec
from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import plain_errors
from swarmpy.api.router import Route
from swarmpy.model.commands import UpdateGrants
from swarmpy.plan.access.roles import READ, actions_of
from swarmpy.ports.audit import current_user


class _UpdateBody(msgspec.Struct, frozen=True, rename="pascal", forbid_unknown_fields=True):
    add: tuple[str, ...] = ()
    remove: tuple[str, ...] = ()


class GrantsApi:
    """Handlers for grants and permissions."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/swarmpy/v1/grants", self.list_grants, READ),
            Route("POST", "/swarmpy/v1/stacks/{name}/grants", self.update),
            Route("GET", "/swarmpy/v1/permissions", self.permissions, READ),
        ]

    async def list_grants(self, _request: web.Request) -> web.Response:
        """Return the grants by stack."""
        return render.json_response({"grants": await self._grants()})

    async def update(self, request: web.Request) -> web.Response:
        """Apply {"Add": [GRANT, ...], "Remove": [GRANT, ...]} to a stack, and return its grants."""
        params = body.convert(_UpdateBody, await body.read_object(request))
        stack = request.match_info["name"]
        request_id = self._context.request_id(request)
        with plain_errors():
            result = await self._context.submit(
                UpdateGrants(request_id=request_id, stack=stack, add=params.add, remove=params.remove)
            )
        return render.json_response(
            {"grants": (await self._grants()).get(stack, ()), "warnings": result.warnings}
        )

    async def permissions(self, _request: web.Request) -> web.Response:
        """Return what the caller may do. `stacks` is null if that holds for all."""
        user = current_user.get()
        return render.json_response(
            {
                "user": user.name if user else "",
                "role": user.role if user else "admin",
                "stacks": user.stacks if user and user.stacks else None,
                "actions": actions_of(user),
            }
        )

    async def _grants(self) -> dict[str, tuple[str, ...]]:
        return {item.id: item.grants for item in (await self._context.control().read_state()).grants}
