"""Buffered forwarding of requests that a handler has inspected and passes on to the Engine."""

import asyncio

from aiohttp import web

from swarmpy.api.context import ApiContext
from swarmpy.api.engine_client import ENGINE_UNAVAILABLE, EngineResponse, EngineUnavailableError
from swarmpy.api.errors import HttpError
from swarmpy.api.proxy.passthrough import ENGINE_IDLE_TIMEOUT

_FORWARDED_HEADERS = ("Content-Type", "User-Agent", "X-Registry-Auth")
GET_TIMEOUT = 120.0
"""Timeout for Engine GETs, in seconds. Inspecting a container blocks while the Engine is starting it."""


async def forward_to_engine(
    context: ApiContext, request: web.Request, data: bytes = b"", path: str = "", registry_auth: str = ""
) -> EngineResponse:
    """Forward the request with body `data`, to `path` if given. Raises HttpError 503 if the Engine is down.

    There is no timeout while the Engine responds to pings, because creating a container populates its new
    volumes.
    """
    headers = {name: request.headers[name] for name in _FORWARDED_HEADERS if name in request.headers}
    if registry_auth:
        headers["X-Registry-Auth"] = registry_auth
    pending = asyncio.ensure_future(
        context.engine.request(
            request.method, path or request.raw_path, body=data, headers=headers, timeout=None
        )
    )
    try:
        while not (await asyncio.wait({pending}, timeout=ENGINE_IDLE_TIMEOUT))[0]:
            await context.engine.ping()
        return pending.result()
    except EngineUnavailableError as error:
        raise HttpError(503, ENGINE_UNAVAILABLE.format(reason=error)) from None
    finally:
        pending.cancel()
        await asyncio.gather(pending, return_exceptions=True)


async def engine_get(context: ApiContext, path: str) -> EngineResponse:
    """GET `path` from the Engine. Raises HttpError 503 if it does not respond."""
    try:
        return await context.engine.request("GET", path, timeout=GET_TIMEOUT)
    except EngineUnavailableError as error:
        raise HttpError(503, ENGINE_UNAVAILABLE.format(reason=error)) from None


def to_response(reply: EngineResponse) -> web.Response:
    """Convert an Engine response to an aiohttp response."""
    content_type = reply.headers.get("Content-Type", "application/json").partition(";")[0]
    return web.Response(status=reply.status, body=reply.body, content_type=content_type)
