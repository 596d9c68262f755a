"""Requests that were looked at and are the Engine's after all: handed on whole, and the answer back.

What does not belong here: the blind tunnel for everything that is never looked at (passthrough.py).
"""

from __future__ import annotations

import asyncio

from aiohttp import web

from swarmpy.api.context import Site
from swarmpy.api.errors import HttpError
from swarmpy.api.proxy.engine_client import EngineAbsentError, Reply
from swarmpy.api.proxy.passthrough import QUIET_SECONDS
from swarmpy.api.resources.info import ENGINE_AWAY

_FORWARDED = ("Content-Type", "User-Agent", "X-Registry-Auth")
SECONDS = 120.0
"""How long the Engine may take to show something: a container that it starts is shown afterwards."""


async def handed_on(site: Site, request: web.Request, data: bytes = b"", path: str = "") -> Reply:
    """The Engine's answer to the request, with this body, to this path ("" for its own). 503 where it gives
    none. It may take as long as it lives: creating a container fills its new volumes."""
    kept = {name: request.headers[name] for name in _FORWARDED if name in request.headers}
    asking = asyncio.ensure_future(
        site.engine.request(request.method, path or request.raw_path, body=data, headers=kept, timeout=None)
    )
    try:
        while not (await asyncio.wait({asking}, timeout=QUIET_SECONDS))[0]:
            await site.engine.ping()
        return asking.result()
    except EngineAbsentError as error:
        raise HttpError(503, ENGINE_AWAY.format(reason=error)) from None
    finally:
        asking.cancel()
        await asyncio.gather(asking, return_exceptions=True)


async def seen(site: Site, path: str) -> Reply:
    """What the Engine shows at this path, whatever the request was. 503 where it does not answer."""
    try:
        return await site.engine.request("GET", path, timeout=SECONDS)
    except EngineAbsentError as error:
        raise HttpError(503, ENGINE_AWAY.format(reason=error)) from None


def passed(reply: Reply) -> web.Response:
    """The Engine's answer as ours."""
    kind = reply.headers.get("Content-Type", "application/json").partition(";")[0]
    return web.Response(status=reply.status, body=reply.body, content_type=kind)
