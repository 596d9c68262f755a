"""The interface between the API server and a feature that accepts connections for it."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Protocol

from aiohttp import web

from swarmpy.api.router import Request


@dataclass(frozen=True, slots=True)
class Backend:
    """What serves authenticated requests. `claims` is as in `ConnectionRouter`."""

    serve: Callable[[Request], Awaitable[web.StreamResponse]]
    claims: Callable[[str], Awaitable[bool]]


class Listener(Protocol):
    """A way to the API other than the node's socket."""

    def follow(self) -> None:
        """Start or stop listening.

        Called whenever the node may have become a manager, or ceased to be one.
        """

    async def stop(self) -> None:
        """Stop listening and close all connections."""
