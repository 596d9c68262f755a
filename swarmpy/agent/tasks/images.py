"""Image pulls, with Docker's pull policy, a concurrency limit and coalescing."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass

from swarmpy.agent.limiter import ConcurrencyLimiter
from swarmpy.ports import DownloadError, Engine, EngineError, EngineUnavailableError

logger = logging.getLogger(__name__)

MAX_CONCURRENT_PULLS = 3
"""Maximum number of pulls in flight."""

TrackFetch = Callable[[str], AbstractAsyncContextManager[object]]
"""Wraps the pull or load of an image reference."""
untracked: TrackFetch = nullcontext


@dataclass(slots=True)
class _PullQueue:
    """Ticket counters for the requests with the same image and credentials."""

    requested: int = 0
    finished: int = 0
    satisfied: int = 0
    """Tickets up to this number were issued before a successful pull began."""


class ImagePuller:
    """Coalesces pulls, because registries rate-limit requests.

    A pull satisfies all requests with the same credentials that arrived before it began. Later requests pull
    again, because the tag may have moved.
    """

    def __init__(self, engine: Engine, track: TrackFetch = untracked) -> None:
        self._track = track
        self._engine = engine
        self._limiter = ConcurrencyLimiter(MAX_CONCURRENT_PULLS)
        self._queues: dict[tuple[str, str], _PullQueue] = {}

    async def fetch(self, image: str, auth: str) -> None:
        """Ensure that the image is present. Raises EngineError."""
        queue = self._queues.setdefault((image, auth), _PullQueue())
        ticket = queue.requested = queue.requested + 1
        try:
            await asyncio.sleep(0)  # let all requests of the same plan take a ticket first
            async with self._limiter.acquire():
                if ticket > queue.satisfied:
                    requested = queue.requested
                    await self._pull(image, auth)
                    queue.satisfied = max(queue.satisfied, requested)
        finally:
            queue.finished += 1
            if queue.finished == queue.requested:
                del self._queues[image, auth]

    async def _pull(self, image: str, auth: str) -> None:
        """Skip a pinned image that is present. A local image stands in only if no registry offers one."""
        if "@sha256:" in image and await self._engine.has_image(image):
            return
        try:
            async with self._track(image):
                await self._engine.pull(image, auth)
        except EngineUnavailableError, DownloadError:
            raise
        except EngineError as error:
            if not await self._engine.has_image(image):
                raise
            logger.info("image pull failed, using the local image: image=%s error=%s", image, error)
