"""Which handler serves a request: by its method and path, with or without a version before it.

What belongs here: finding it. What does not: the endpoints (the nouns' files), whether a version is supported
(resources/system.py), what of the API is ours (proxy/passthrough.py).

Aiohttp's own router tries the patterns of all paths with a version one after the other, and clients name one.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable
from urllib.parse import unquote

from aiohttp import web

from swarmpy.api.context import Handler, Route

_VERSION = re.compile(r"v([0-9.]+)")
_CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"


class Request(web.Request):
    """A request with what stood in its path where its route has a {name}, and `version` where there was one.
    Aiohttp's own `match_info` is such a mapping that knows its routers, too."""

    match_info: dict[str, str] = None  # type: ignore[assignment]  # no handler is called without


class Router:
    """The table of all endpoints."""

    def __init__(self, routes: Iterable[Route]) -> None:
        self.all = tuple(routes)
        self._index: dict[tuple[str, int], list[tuple[str, list[str], Handler]]] = defaultdict(list)
        """Method, words of the path and handler, by the path's first word and how many there are."""
        for method, path, handler in self.all:
            segments = path[1:].split("/")
            self._index[segments[0], len(segments)].append((method, segments, handler))

    async def serve(self, request: Request) -> web.StreamResponse:
        """The answer of whoever serves such requests. Raises HTTPNotFound and HTTPMethodNotAllowed."""
        segments = [unquote(segment) for segment in request.rel_url.raw_path[1:].split("/")]
        version = _VERSION.fullmatch(segments[0])
        if version is not None:
            del segments[0]
        allowed = set()
        for method, pattern, handler in self._index.get((segments[0], len(segments)), ()) if segments else ():
            params = _match_pattern(pattern, segments)
            if params is None:
                continue
            if method == request.method:
                request.match_info = params if version is None else params | {"version": version[1]}
                if "Expect" in request.headers:  # a client that asks before it sends what is large
                    await request.writer.write(_CONTINUE)
                return await handler(request)
            allowed.add(method)
        raise web.HTTPMethodNotAllowed(request.method, allowed) if allowed else web.HTTPNotFound


def _match_pattern(pattern: list[str], segments: list[str]) -> dict[str, str] | None:
    """What stands where the pattern has a {name}; None where the rest differs."""
    params = {}
    for expected, segment in zip(pattern, segments, strict=True):
        if expected[0] == "{" and segment:
            params[expected[1:-1]] = segment
        elif expected != segment:
            return None
    return params
