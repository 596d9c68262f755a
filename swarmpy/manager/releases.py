"""Drives the running releases. All their progress is in the cluster state, so a new leader just continues."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from swarmpy.manager.store import Store
from swarmpy.model.commands import AdvanceRelease, AnyCommand, Result
from swarmpy.model.errors import ClusterError
from swarmpy.model.objects import Release
from swarmpy.plan.releases import history, outcome

logger = logging.getLogger(__name__)

STEP_INTERVAL, JUDGE_INTERVAL = 0.1, 0.5
"""Seconds between attempts to apply a step that waits, and between checks of a release's services."""
IDLE_TIMEOUT = 3600.0


class ReleaseDriver:
    """Runs during one term."""

    def __init__(
        self, store: Store, submit: Callable[[AnyCommand], Awaitable[Result]], now: Callable[[], int]
    ) -> None:
        self._store, self._submit, self._now = store, submit, now

    async def run(self) -> None:
        """Advance the releases until cancelled."""
        while True:
            state = self._store.state
            if not (releases := history.running(state)):
                await self._store.wait_changed(state.version, timeout=IDLE_TIMEOUT)
                continue
            for release in releases:
                await self._advance(release)
                await asyncio.sleep(0)
            await asyncio.sleep(STEP_INTERVAL if any(item.steps for item in releases) else JUDGE_INTERVAL)

    async def _advance(self, release: Release) -> None:
        state = self._store.state
        if state.releases.get(release.id) is not release:
            return
        if release.steps or outcome.judge(self._now(), state, release).state != "running":
            try:
                await self._submit(AdvanceRelease(id=release.id))
            except ClusterError as error:
                logger.warning("release not advanced: stack=%r error=%r", release.stack, error.message)
