"""Copies the last copies of the built-in repository away from a node that is about to leave or be removed."""

import asyncio
import logging
from collections.abc import Callable

from swarmpy.features.snapshots.plan import placement
from swarmpy.features.snapshots.plan.store_problems import volume_names
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.features.snapshots.port.store import Control
from swarmpy.features.snapshots.streams.store import NodeStore
from swarmpy.model.commands import PlaceSnapshots
from swarmpy.model.errors import ClusterError, FailedPrecondition
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.task_group import cancel_and_wait

logger = logging.getLogger(__name__)

DEPARTURE_TIME = 30.0
"""Seconds after its last request in which a node counts as leaving, so that two cannot rely on each other."""
IDLE_POLL_INTERVAL = 1.0


class Departures:
    """Serves one manager's requests. The copying goes on between them."""

    def __init__(self, control: Control, now: Callable[[], float]) -> None:
        self._control = control
        self._store = NodeStore(lambda: control)
        self._now = now
        self._asked_at: dict[str, float] = {}
        self._jobs: dict[str, asyncio.Task[str]] = {}
        """By node ID. The result is an error message, or ""."""
        self._turn = asyncio.Lock()

    async def hand_over(self, node_id: str) -> str:
        """Describe the node's last copies and have them copied, or return "". Raises FailedPrecondition."""
        self._asked_at[node_id] = self._now()
        state = await self._control.read_state()
        error = ""
        if node_id in self._jobs and self._jobs[node_id].done():
            error = self._jobs.pop(node_id).result()
        if not (directories := self._last_copies(state, node_id)):
            return ""
        names = listed(volume_names(state, directories) or {"the cluster state"})
        remaining = f"only node {node_name(state, node_id)} has the snapshots of {names}"
        if error:
            del self._asked_at[node_id]
            raise FailedPrecondition(f"{remaining}, and {error}")
        if node_id not in self._jobs:
            self._jobs[node_id] = asyncio.create_task(self._copy_all(node_id), name="snapshot-hand-over")
        return remaining

    async def stop(self) -> None:
        """Stop copying."""
        while self._jobs:
            await cancel_and_wait(self._jobs.popitem()[1])

    def _leaving(self) -> set[str]:
        return {key for key, time in self._asked_at.items() if self._now() < time + DEPARTURE_TIME}

    def _last_copies(self, state: ClusterState, node_id: str) -> list[str]:
        return placement.last_copies(state, node_id, self._leaving())

    async def _copy_all(self, node_id: str) -> str:
        """Copy between snapshots. A directory that changed meanwhile is copied again, which costs little."""
        try:
            async with self._turn:
                state = await self._control.read_state()
                while directories := self._last_copies(state, node_id):
                    if placement.is_busy(state):
                        await asyncio.sleep(IDLE_POLL_INTERVAL)
                    elif not await self._copy(state, directories[0], node_id):
                        return "no other node has room for them: free some disk space, or add a node"
                    state = await self._control.read_state()
        except (ResticError, ClusterError) as error:
            return f"they could not be copied: {error}"
        return ""

    async def _copy(self, state: ClusterState, directory: str, node_id: str) -> bool:
        """Return False if no node can take the directory."""
        async with self._store.session() as session:
            holdings = await session.survey(list(state.nodes))
            if node_id not in holdings:
                raise ResticError("the node does not answer")
            target = placement.successor(state, directory, node_id, holdings, self._leaving())
            if target is None:
                return False
            copy = holdings[node_id].copies.get(directory)
            if copy is not None and copy.has_config:
                await session.mirror(state, directory, state.nodes[target])
        current = await self._control.read_state()
        previous = placement.holders_of(state, directory)
        if current.snapshots is state.snapshots and placement.holders_of(current, directory) == previous:
            holders = (target, *(key for key in previous if key != node_id))
            command = PlaceSnapshots(directory=directory, previous=previous, holders=holders, when_idle=True)
            await self._control.submit(command)
            logger.info("snapshots handed over: directory=%s from=%s to=%s", directory, node_id, target)
        return True
