"""`/swarmpy/v1/choices`: list and change the choices of `swarmpy set`."""

import msgspec
from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.context import ApiContext
from swarmpy.api.router import Route
from swarmpy.model.commands import SetChoices
from swarmpy.plan.access.roles import DEPLOY, READ
from swarmpy.plan.lookup.choices import unpacked


class _SetBody(msgspec.Struct, frozen=True, rename="pascal", forbid_unknown_fields=True):
    name: str
    choices: tuple[str, ...]
    remove: bool = False


class ChoicesApi:
    """Handlers for choices."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/swarmpy/v1/choices", self.ls, READ),
            Route("POST", "/swarmpy/v1/choices", self.change, DEPLOY),
        ]

    async def ls(self, _request: web.Request) -> web.Response:
        """List the choices that the user may see."""
        state = await self._context.control().read_state()
        listed = [
            {"name": one.name, "kind": one.kind.name, "value": one.value, "summary": one.summary}
            for item in state.choices
            for one in unpacked(item)
        ]
        return render.json_response({"choices": listed})

    async def change(self, request: web.Request) -> web.Response:
        """Store the choices in {"Name": NAME, "Choices": ["KIND[=VALUE]", ...]}.

        With "Remove", remove them instead. The change applies to all of the choices or to none.
        """
        given = body.convert(_SetBody, await body.read_object(request))
        command = SetChoices(request_id=self._context.request_id(request), **msgspec.structs.asdict(given))
        result = await self._context.submit(command)
        return render.json_response({"warnings": list(result.warnings)})
