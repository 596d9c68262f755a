"""Requests that were looked at and are the Engine's after all: handed on whole, and the answer back.

What does not belong here: the blind tunnel for everything that is never looked at (passthrough.py).
"""

from __future__ import annotations

import asyncio

from aiohttp import web

from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError
from swarmpy.api.proxy.engine_client import EngineResponse, EngineUnavailableError
from swarmpy.api.proxy.passthrough import ENGINE_IDLE_TIMEOUT
from swarmpy.api.resources.info import ENGINE_UNAVAILABLE

_FORWARDED_HEADERS = ("Content-Type", "User-Agent", "X-Registry-Auth")
GET_TIMEOUT = 120.0
"""How long the Engine may take to show something: a container that it starts is shown afterwards."""


async def forward_to_engine(
    context: ApiContext, request: web.Request, data: bytes = b"", path: str = ""
) -> EngineResponse:
    """The Engine's answer to the request, with this body, to this path ("" for its own). 503 where it gives
    none. It may take as long as it lives: creating a container fills its new volumes."""
    headers = {name: request.headers[name] for name in _FORWARDED_HEADERS if name in request.headers}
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
    """What the Engine shows at this path, whatever the request was. 503 where it does not answer."""
    try:
        return await context.engine.request("GET", path, timeout=GET_TIMEOUT)
    except EngineUnavailableError as error:
        raise HttpError(503, ENGINE_UNAVAILABLE.format(reason=error)) from None


def to_response(reply: EngineResponse) -> web.Response:
    """The Engine's answer as ours."""
    content_type = reply.headers.get("Content-Type", "application/json").partition(";")[0]
    return web.Response(status=reply.status, body=reply.body, content_type=content_type)
