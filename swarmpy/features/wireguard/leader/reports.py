"""The leader's loop for the WireGuard underlay. It runs only while the cluster has one.

Reports stay in memory, and only the decisions that follow from them are committed.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress

from swarmpy.features.wireguard.plan.admission import follow_reports
from swarmpy.features.wireguard.plan.switching import is_checking
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.commands import ReportTunnels
from swarmpy.model.errors import ClusterError
from swarmpy.model.network.tunnels import TunnelReport

logger = logging.getLogger(__name__)

MIN_INTERVAL, MAX_INTERVAL = 0.1, 1.0
"""Seconds between decisions while reports keep changing, and while none does."""


async def follow_tunnels(
    leader: LeaderContext,
    current_reports: Callable[[], dict[str, TunnelReport]],
    reported: asyncio.Event,
) -> None:
    """Commit what the sessions' reports call for, until the cluster has no tunnel any more."""
    while (cluster := leader.state.cluster) is not None and cluster.wireguard is not None:
        reported.clear()
        reports = current_reports()
        if has_changes := bool(follow_reports(0, leader.state, reports)):
            reported.set()  # one decision may enable the next
        if has_changes or is_checking(cluster):  # only the writer knows whether a check has run out of time
            try:
                await leader.submit(ReportTunnels(reports=reports))
            except ClusterError as error:
                logger.info("cannot record tunnel paths: error=%s", error)
        await asyncio.sleep(MIN_INTERVAL)
        with suppress(TimeoutError):
            async with asyncio.timeout(MAX_INTERVAL):
                await reported.wait()
