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


class Routes:
    """The table of all endpoints."""

    def __init__(self, routes: Iterable[Route]) -> None:
        self.all = tuple(routes)
        self._alike: dict[tuple[str, int], list[tuple[str, list[str], Handler]]] = defaultdict(list)
        """Method, words of the path and handler, by the path's first word and how many there are."""
        for method, path, handler in self.all:
            words = path[1:].split("/")
            self._alike[words[0], len(words)].append((method, words, handler))

    async def serve(self, request: Request) -> web.StreamResponse:
        """The answer of whoever serves such requests. Raises HTTPNotFound and HTTPMethodNotAllowed."""
        words = [unquote(word) for word in request.rel_url.raw_path[1:].split("/")]
        version = _VERSION.fullmatch(words[0])
        if version is not None:
            del words[0]
        allowed = set()
        for method, pattern, handler in self._alike.get((words[0], len(words)), ()) if words else ():
            found = _found(pattern, words)
            if found is None:
                continue
            if method == request.method:
                request.match_info = found if version is None else found | {"version": version[1]}
                if "Expect" in request.headers:  # a client that asks before it sends what is large
                    await request.writer.write(_CONTINUE)
                return await handler(request)
            allowed.add(method)
        raise web.HTTPMethodNotAllowed(request.method, allowed) if allowed else web.HTTPNotFound


def _found(pattern: list[str], words: list[str]) -> dict[str, str] | None:
    """What stands where the pattern has a {name}; None where the rest differs."""
    found = {}
    for wanted, word in zip(pattern, words, strict=True):
        if wanted[0] == "{" and word:
            found[wanted[1:-1]] = word
        elif wanted != word:
            return None
    return found
