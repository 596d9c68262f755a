"""The read-only API that a task can get on its Docker socket.

Requests are matched against an allow-list and never tunnelled to the Engine. Replies lose the values of
environment variables and of log and volume driver options, which often are credentials.
"""

from __future__ import annotations

import re
from typing import Any

import msgspec
from aiohttp import web

from swarmpy.api.context import Site
from swarmpy.api.errors import HttpError
from swarmpy.api.proxy.forward import handed_on, passed
from swarmpy.api.routes import Request, Routes
from swarmpy.plan.agent.tasks.api_socket import LABEL, READ_ONLY

_ID = r"[A-Za-z0-9][A-Za-z0-9_.-]*"
_ALLOWED = re.compile(
    rf"(?:/v[0-9.]+)?/(?P<route>_ping|version|info|events|(?:services|tasks|nodes|networks)(?:/{_ID})?"
    rf"|containers(?:/{_ID})?/json)"
)
_OPTIONS = {"LogDriver": "Options", "LogConfig": "Config", "DriverConfig": "Options"}


class ReadOnlyApi:
    """Serves the allowed requests with the handlers of the full API."""

    def __init__(self, site: Site, routes: Routes) -> None:
        self._site, self._routes = site, routes

    async def serve(self, request: Request) -> web.StreamResponse:
        """The redacted reply. Raises HttpError 403."""
        allowed = _ALLOWED.fullmatch(request.rel_url.raw_path)
        if allowed is None or request.method not in ("GET", "HEAD"):
            raise HttpError(
                403,
                f"this request is not allowed, because the task has the label {LABEL}={READ_ONLY}: it may "
                "list and inspect services, tasks, nodes, networks and containers, and read events",
            )
        if allowed["route"] == "version":
            return passed(await handed_on(self._site, request, path="/version"))
        response = await self._routes.serve(request)
        body = response.body if isinstance(response, web.Response) else None
        if isinstance(response, web.Response) and isinstance(body, bytes) and body[:1] in (b"{", b"["):
            response.body = msgspec.json.encode(redacted(msgspec.json.decode(body))) + b"\n"
        return response


def redacted(value: Any) -> Any:
    """The JSON value with the names of variables and driver options kept, and their values empty."""
    if isinstance(value, list):
        return [redacted(one) for one in value]
    if not isinstance(value, dict):
        return value
    result = {key: redacted(one) for key, one in value.items()}
    if isinstance(result.get("Env"), list):
        result["Env"] = [f"{str(entry).partition('=')[0]}=" for entry in result["Env"]]
    for driver, options in _OPTIONS.items():
        if isinstance(result.get(driver), dict) and isinstance(result[driver].get(options), dict):
            result[driver][options] = dict.fromkeys(result[driver][options], "")
    return result
