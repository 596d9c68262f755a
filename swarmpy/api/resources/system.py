"""GET and HEAD /_ping, and API version checks.

Clients negotiate the API version from /_ping. It must report the Engine's version, because most requests are
passed through to the Engine.
"""

from aiohttp import web

from swarmpy.api.context import ApiContext, Handler, api_version, parse_version
from swarmpy.api.engine_client import EngineUnavailableError
from swarmpy.api.errors import HttpError
from swarmpy.api.router import Route
from swarmpy.plan.access.roles import READ

MAX_API_VERSION = "1.54"
"""Cluster endpoints accept versions up to this one even on an older Engine, whose version a new client may no
longer support.
"""


class SystemApi:
    """Handlers for /_ping."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [Route("GET", "/_ping", self.ping, READ), Route("HEAD", "/_ping", self.ping, READ)]

    async def ping(self, request: web.Request) -> web.Response:
        """Report liveness and the API version. Succeeds while the Engine is down, as cluster endpoints still
        work.
        """
        try:
            headers = await self._context.engine.ping()
        except EngineUnavailableError:
            api, _ = await self._context.engine.versions()
            headers = {"Api-Version": api, "Ostype": "linux", "Docker-Experimental": "false"}
        headers["Cache-Control"] = "no-cache, no-store, must-revalidate"
        headers["Pragma"] = "no-cache"
        headers["Swarm"] = self._swarm_header()
        body = b"" if request.method == "HEAD" else b"OK"
        return web.Response(body=body, headers=headers, content_type="text/plain", charset="utf-8")

    def _swarm_header(self) -> str:
        view = self._context.local.view()
        if view.state != "active":
            return view.state
        return "active/manager" if view.is_manager else "active/worker"


async def check_version(context: ApiContext, request: web.Request) -> None:
    """Reject an API version that neither swarmpy nor the Engine supports, with the Engine's error message."""
    requested = api_version(request)
    if requested is None:
        return
    newest, oldest = await context.engine.versions()
    if not parse_version(oldest) <= requested <= max(parse_version(newest), parse_version(MAX_API_VERSION)):
        newest, oldest = await context.engine.versions(refresh=True)
    newest = max(newest, MAX_API_VERSION, key=parse_version)
    text = request.match_info["version"]
    if requested > parse_version(newest):
        raise HttpError(400, f"client version {text} is too new. Maximum supported API version is {newest}")
    if requested < parse_version(oldest):
        raise HttpError(
            400,
            f"client version {text} is too old. Minimum supported API version is {oldest}, "
            "please upgrade your client to a newer version",
        )


def with_version_check(context: ApiContext, handler: Handler) -> Handler:
    """Wrap `handler` with the version check and Docker's standard response headers."""

    async def checked(request: web.Request) -> web.StreamResponse:
        await check_version(context, request)
        response = await handler(request)
        if not response.prepared:
            newest, _ = await context.engine.versions()
            response.headers.setdefault("Api-Version", newest)
            response.headers.setdefault("Ostype", "linux")
        return response

    return checked
