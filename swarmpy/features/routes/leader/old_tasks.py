"""Probes the old tasks of each routed service whose update waits for that."""

import asyncio
import logging

from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.commands import RecordLastProbe
from swarmpy.model.errors import ClusterError
from swarmpy.model.objects import Service
from swarmpy.model.route_probes import passes
from swarmpy.plan.orchestrator.update_failures import UPDATING
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids
from swarmpy.streams.task_group import TaskGroup
lazy from swarmpy.plan.orchestrator.old_tasks import awaited_probe
lazy from swarmpy.streams.route_probes import probe_tasks

logger = logging.getLogger(__name__)

TIMEOUT = 2.0
"""Seconds to wait for a task's answer. A slow answer proves nothing, so it excuses nothing."""
ATTEMPTS, PAUSE = 3, 0.5
"""A server error counts only if it comes this many times in a row, with so many seconds in between."""


async def probe_old_tasks(leader: LeaderContext) -> None:
    """Run until cancelled."""
    handled: set[tuple[str, int]] = set()
    async with TaskGroup() as group:
        with leader.watch(_has_update) as watch:
            while True:
                services = watch.read().indexes["service", "judged"].get("", {}).values()
                updates = {(one.id, started_at) for one in services if (started_at := _update_start(one))}
                for key, started_at in sorted(updates - handled):
                    group.create_task(_probe(leader, key, started_at))
                handled = updates
                await watch.wait()


def _update_start(service: Service | None) -> int:
    """Return when the running update of a routed service began, or 0."""
    if service is None or service.update is None or service.update.state != UPDATING:
        return 0
    return service.update.started_at if service.view.routes else 0


def _has_update(before: ClusterState, after: ClusterState) -> bool:
    return any(_update_start(after.services.get(key)) for key in changed_ids(before.services, after.services))


async def _probe(leader: LeaderContext, key: str, started_at: int) -> None:
    statuses: dict[str, int] = {}
    for attempt in range(ATTEMPTS):
        if attempt:
            await asyncio.sleep(PAUSE)
        service = leader.state.services.get(key)
        if service is None or (order := awaited_probe(leader.state, service, started_at)) is None:
            return
        latest = await probe_tasks(leader.open_stream, leader.state, order, TIMEOUT)
        statuses = {route: min(status, statuses.get(route, status)) for route, status in latest.items()}
        if all(map(passes, filter(None, statuses.values()))):
            break
    try:
        await leader.submit(RecordLastProbe(service=key, started_at=started_at, statuses=statuses))
    except ClusterError as error:  # the update goes ahead without it
        logger.info("probe of old tasks not recorded: service=%s error=%s", key, error.message)
