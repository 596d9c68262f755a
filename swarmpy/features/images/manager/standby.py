"""The leader's loop that has nodes fetch their standby images, and check that they still have them."""

import asyncio
import logging

from swarmpy.features.images.plan.standby import Standby, standbys
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.errors import ClusterError
from swarmpy.model.lifecycle import NodeState
from swarmpy.streams.task_group import TaskGroup
from swarmpy.streams.volume_move import prepare_image

logger = logging.getLogger(__name__)

INTERVAL = 10.0
REFRESH_INTERVAL = 300.0
"""Seconds after which a node is asked again: its fetch may have failed, or a user may have pruned."""


async def keep_standby_images(leader: LeaderContext) -> None:
    """Run for one term. Each node fetches one image at a time."""
    loop = asyncio.get_running_loop()
    due_at: dict[tuple[str, int, str], float] = {}
    fetches: dict[str, asyncio.Task[None]] = {}

    async def fetch_all(due: list[Standby]) -> None:
        for standby in due:
            await _fetch(leader, standby)
            due_at[_identity(standby)] = loop.time() + REFRESH_INTERVAL

    async with TaskGroup() as group:
        while True:
            await asyncio.sleep(INTERVAL)
            state = leader.state
            wanted = {_identity(one): one for one in standbys(leader.now(), state, state.services)}
            due_at = {key: at for key, at in due_at.items() if key in wanted}
            fetches = {key: fetch for key, fetch in fetches.items() if not fetch.done()}
            by_node: dict[str, list[Standby]] = {}
            for key, standby in wanted.items():
                if standby.node.status.state is NodeState.READY and loop.time() >= due_at.get(key, 0.0):
                    by_node.setdefault(standby.node.id, []).append(standby)
            for node_id in sorted(by_node.keys() - fetches.keys()):
                fetches[node_id] = group.create_task(fetch_all(by_node[node_id]), name="standby-images")


def _identity(standby: Standby) -> tuple[str, int, str]:
    """An agent that has restarted has forgotten its standby images, so it is asked again at once."""
    return standby.node.id, standby.node.description.started_at, standby.key


async def _fetch(leader: LeaderContext, standby: Standby) -> None:
    try:
        await prepare_image(
            leader.open_stream, standby.node, standby.task, standby=True, check_only=standby.lacks_room
        )
    except (ClusterError, TimeoutError, ValueError) as error:
        logger.warning(
            "cannot fetch the image for a failover: node=%s service=%s error=%s",
            standby.node.hostname,
            standby.task.service_name,
            error,
        )
