"""Interface to the dashboard's web server."""

import asyncio
from collections.abc import Callable, Set
from contextlib import AbstractAsyncContextManager
from typing import Protocol


class RunningServer(Protocol):
    """A web server that has been started."""

    def has_ended(self) -> bool:
        """Return whether it has stopped by itself."""

    def expect(self, digests: Set[str]) -> None:
        """Give it the hashes of all tokens and sessions. It limits the requests that have none of those."""


class WebServer(Protocol):
    """Serves the pages, and passes their operations to the API with the visitor's session."""

    def running(self, api: Callable[[], asyncio.Protocol]) -> AbstractAsyncContextManager[RunningServer]:
        """Run it during the block. `api` serves each of its connections to the daemon. Raises OSError."""
