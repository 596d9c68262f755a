"""The declaration of a route, and request routing by method and path, with an optional API version prefix.

aiohttp's router is not used because it tries every versioned pattern in sequence, and clients normally send a
version.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import KW_ONLY, dataclass
from enum import Enum, auto
from typing import Protocol
from urllib.parse import unquote

from aiohttp import web

from swarmpy.api.audit import SERVED
from swarmpy.api.context import ApiContext, Handler, restricted_user
from swarmpy.api.errors import HttpError
from swarmpy.plan.access.roles import ADMIN, Action

_VERSION = re.compile(r"v([0-9.]+)")
_ENGINE_INSPECT = re.compile(r"(images|plugins)/.+/json|volumes/.+")
_CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"


class Target(Enum):
    """What a request acts on, where the user's view of the cluster state is not enough to protect it.

    `CHECKS` in api/access/targets.py has the check for each.
    """

    STACK = auto()
    STACK_OR_PREVIEW = auto()
    VOLUME = auto()
    IMAGE_NAME = auto()
    IMAGE_REFERENCE = auto()
    TASKS = auto()
    CONTAINER = auto()
    NEW_EXEC = auto()
    EXEC_INSTANCE = auto()


@dataclass(frozen=True, slots=True)
class Route:
    """An endpoint: its handler, who may call it, and what the audit log says about it."""

    method: str
    path: str
    handler: Handler
    permission: Action = ADMIN
    """The action that the user's role must allow."""
    target: Target | None = None
    """What is also checked for a user who is not an admin."""
    _: KW_ONLY
    audit: str | tuple[str, ...] = SERVED
    """The phrase that the handler's call of `audit` logs, one for each of its outcomes, or UNAUDITED."""

    @property
    def phrases(self) -> tuple[str, ...]:
        """The audit phrases, however many there are."""
        return (self.audit,) if isinstance(self.audit, str) else self.audit


class Handlers(Protocol):
    """The handlers of one subject."""

    def routes(self) -> list[Route]:
        """Declare the routes."""


HandlersFactory = Callable[[ApiContext], Handlers]


class Request(web.Request):
    """A request whose `match_info` is a plain dict of the path parameters, plus `version` if present.

    aiohttp's own `match_info` is a similar mapping that also refers to its routers.
    """

    match_info: dict[str, str] = None  # type: ignore[assignment]  # set before any handler runs


class Router:
    """Routing table for all endpoints. Each of `more` adds routes in turn, while a request matches none."""

    def __init__(self, routes: Iterable[Route], *more: Callable[[], Iterable[Route]]) -> None:
        self._routes: list[Route] = []
        self._more = list(more)
        self._index: dict[tuple[str, int], list[tuple[str, list[str], Handler]]] = defaultdict(list)
        """(method, path segments, handler) by first segment and number of segments."""
        self._add(routes)

    @property
    def all(self) -> tuple[Route, ...]:
        """Every route."""
        while self._more:
            self._add_more()
        return tuple(self._routes)

    def _add_more(self) -> None:
        self._add(self._more[0]())
        del self._more[0]

    def _add(self, routes: Iterable[Route]) -> None:
        for route in routes:
            self._routes.append(route)
            segments = route.path[1:].split("/")
            self._index[segments[0], len(segments)].append((route.method, segments, route.handler))

    async def serve(self, request: Request) -> web.StreamResponse:
        """Dispatch the request to its handler. Raises HTTPNotFound, HTTPMethodNotAllowed or HttpError."""
        segments = [unquote(segment) for segment in request.rel_url.raw_path[1:].split("/")]
        version = _VERSION.fullmatch(segments[0])
        if version is not None:
            del segments[0]
        if len(segments) > 3 and segments[0] == "distribution":  # an image name may contain slashes
            segments[1:-1] = ["/".join(segments[1:-1])]
        allowed = set()
        candidates = self._index.get((segments[0], len(segments)), ()) if segments else ()
        for method, pattern, handler in candidates:
            params = _match_pattern(pattern, segments)
            if params is None:
                continue
            if method == request.method:
                request.match_info = params if version is None else params | {"version": version[1]}
                if "Expect" in request.headers:  # the client waits for 100 Continue before sending the body
                    await request.writer.write(_CONTINUE)
                return await handler(request)
            allowed.add(method)
        if self._more:
            self._add_more()
            return await self.serve(request)
        if (user := restricted_user()) is not None and segments[:1] != ["swarmpy"]:
            # `docker inspect` asks for an image, volume and plugin of the name, and goes on only after a 404.
            inspects = request.method == "GET" and _ENGINE_INSPECT.fullmatch("/".join(segments))
            message = f"user {user.name} is a {user.role}, and the Engine's own API needs the role admin"
            raise HttpError(404 if inspects else 403, message)
        raise web.HTTPMethodNotAllowed(request.method, allowed) if allowed else web.HTTPNotFound


def _match_pattern(pattern: list[str], segments: list[str]) -> dict[str, str] | None:
    """Return the values of the pattern's {name} segments, or None if the path does not match."""
    params = {}
    for expected, segment in zip(pattern, segments, strict=True):
        if expected[0] == "{" and segment:
            params[expected[1:-1]] = segment
        elif expected != segment:
            return None
    return params
