"""Drives the running releases. All their progress is in the cluster state, so a new leader just continues."""

from __future__ import annotations

import asyncio
import logging

from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.commands import AdvanceRelease
from swarmpy.model.errors import ClusterError
from swarmpy.model.objects import Release
from swarmpy.plan.releases import history, outcome

logger = logging.getLogger(__name__)

STEP_INTERVAL = 0.1
"""Seconds between attempts to apply a step that waits."""
JUDGE_INTERVAL = 0.5
"""Seconds between checks of a release's services."""


class ReleaseDriver:
    """Runs during one term."""

    def __init__(self, leader: LeaderContext) -> None:
        self._leader = leader

    async def run(self) -> None:
        """Advance the releases until cancelled."""
        while True:
            releases = await self._leader.wait_until(history.running)
            for release in releases:
                await self._advance(release)
                await asyncio.sleep(0)
            await asyncio.sleep(STEP_INTERVAL if any(item.steps for item in releases) else JUDGE_INTERVAL)

    async def _advance(self, release: Release) -> None:
        state = self._leader.state
        if state.releases.get(release.id) is not release:
            return
        if release.steps or outcome.judge(self._leader.now(), state, release).state != "running":
            try:
                await self._leader.submit(AdvanceRelease(id=release.id))
            except ClusterError as error:
                logger.warning("release not advanced: stack=%r error=%r", release.stack, error.message)
