"""Getting images onto the node.

What belongs here: Docker's rules of pulling, how many pulls are under way, and who shares one. What does not:
when a task needs its image (plan/agent/tasks/reconcile).
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass

from swarmpy.agent.limiter import ConcurrencyLimiter
from swarmpy.ports import Engine, EngineError, EngineUnavailableError

logger = logging.getLogger(__name__)

MAX_CONCURRENT_PULLS = 3
"""Pulls in flight."""


@dataclass(slots=True)
class _PullQueue:
    """Who wants one image with the same credentials, numbered as they came."""

    requested: int = 0
    finished: int = 0
    satisfied: int = 0
    """Those up to this number had come before a pull began that went well."""


class ImagePuller:
    """One pull does for all who asked before it began: registries count and limit requests. It does not for
    who asked later (a tag may have moved), nor for who has other credentials."""

    def __init__(self, engine: Engine) -> None:
        self._engine, self._limiter = engine, ConcurrencyLimiter(MAX_CONCURRENT_PULLS)
        self._queues: dict[tuple[str, str], _PullQueue] = {}

    async def fetch(self, image: str, auth: str) -> None:
        """Return once the image is here. Raises EngineError."""
        queue = self._queues.setdefault((image, auth), _PullQueue())
        ticket = queue.requested = queue.requested + 1
        try:
            await asyncio.sleep(0)  # those of the same plan are counted before the first one begins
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
        """Docker's rule: always try, but a pinned image that is here needs no pull, and one that cannot be
        pulled but is here will do."""
        if "@sha256:" in image and await self._engine.has_image(image):
            return
        try:
            await self._engine.pull(image, auth)
        except EngineUnavailableError:
            raise
        except EngineError as error:
            if not await self._engine.has_image(image):
                raise
            logger.info("%s cannot be pulled, the local image is used: %s", image, error)
