"""The snapshots' part of a manager: the leader's loops, and what happens before a node leaves."""

import asyncio

from swarmpy.manager.leader_loop import LeaderLoop
from swarmpy.manager.parts import ManagerContext, ManagerPart
lazy from swarmpy.features.snapshots.leader.departures import Departures


class SnapshotsPart(ManagerPart):
    """Loads the code for a departure only once the built-in repository has files."""

    def __init__(self, manager: ManagerContext, *loops: LeaderLoop) -> None:
        super().__init__(*loops)
        self._manager = manager
        self._departures: Departures | None = None

    async def hand_over(self, node_id: str) -> str:
        """Copy the node's last copies of snapshots elsewhere."""
        if not self._manager.store.state.snapshot_placements:
            return ""
        if self._departures is None:
            self._departures = Departures(self._manager.control, asyncio.get_running_loop().time)
        return await self._departures.hand_over(node_id)

    async def stop(self) -> None:
        """Stop copying."""
        if self._departures is not None:
            await self._departures.stop()
