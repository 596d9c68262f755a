"""The read-only API that a task can get on its Docker socket.

Requests are matched against an allow-list and never tunnelled to the Engine. Responses omit the values of
environment variables and of log and volume driver options, which often contain credentials.
"""

import re
from typing import Any

import msgspec
from aiohttp import web

from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError
from swarmpy.api.proxy.forward import forward_to_engine, to_response
from swarmpy.api.router import Request, Router
from swarmpy.model import decoding
from swarmpy.model.api_calls import name_call
from swarmpy.plan.api_socket import CLUSTER, LABEL, READ_ONLY, task_of_listener

_ID = r"[A-Za-z0-9][A-Za-z0-9_.-]*"
_ALLOWED_PATHS = re.compile(
    rf"(?:/v[0-9.]+)?/(?P<route>_ping|version|info|events|(?:services|tasks|nodes|networks)(?:/{_ID})?"
    rf"|containers(?:/{_ID})?/json)"
)
_REDACTED_OPTIONS = {"LogDriver": "Options", "LogConfig": "Config", "DriverConfig": "Options"}


class ReadOnlyApi:
    """Serves the allowed requests with the handlers of the full API."""

    def __init__(self, context: ApiContext, routes: Router) -> None:
        self._context = context
        self._routes = routes

    async def serve(self, request: Request) -> web.StreamResponse:
        """Serve an allowed request and redact the response. Raises HttpError 403 for any other."""
        allowed = _ALLOWED_PATHS.fullmatch(request.rel_url.raw_path)
        if allowed is None or request.method not in ("GET", "HEAD"):
            task_id = task_of_listener(str(request.get_extra_info("sockname")))
            self._context.local.record_refusal(task_id, name_call(request.method, request.rel_url.raw_path))
            raise HttpError(
                403,
                f"this request is not allowed, because the task has the label {LABEL}={READ_ONLY}: it may "
                "list and inspect services, tasks, nodes, networks and containers, and read events. For "
                f"control of the whole cluster, give its service the container label {LABEL}={CLUSTER}",
            )
        if allowed["route"] == "version":
            return to_response(await forward_to_engine(self._context, request, path="/version"))
        response = await self._routes.serve(request)
        body = response.body if isinstance(response, web.Response) else None
        if isinstance(response, web.Response) and isinstance(body, bytes) and body[:1] in (b"{", b"["):
            response.body = msgspec.json.encode(redact(decoding.from_json(body))) + b"\n"
        return response


def redact(value: Any) -> Any:
    """Return a JSON value with the values of environment variables and driver options blanked."""
    if isinstance(value, list):
        return [redact(item) for item in value]
    if not isinstance(value, dict):
        return value
    result = {key: redact(one) for key, one in value.items()}
    if isinstance(result.get("Env"), list):
        result["Env"] = [f"{str(entry).partition('=')[0]}=" for entry in result["Env"]]
    for driver, options in _REDACTED_OPTIONS.items():
        if isinstance(result.get(driver), dict) and isinstance(result[driver].get(options), dict):
            result[driver][options] = dict.fromkeys(result[driver][options], "")
    return result
