"""Connects rollbacks with data to a node."""

from collections.abc import Callable, Sequence
from functools import partial

from swarmpy.node.feature import Feature
lazy from swarmpy.api.context import ApiContext
lazy from swarmpy.api.router import Handlers
lazy from swarmpy.features.data_rollback.api import DataRollbackApi
lazy from swarmpy.features.data_rollback.leader import drive
lazy from swarmpy.features.data_rollback.plan import phases
lazy from swarmpy.features.snapshots.port.restic import Restic
lazy from swarmpy.manager.leader_loop import LeaderContext, LeaderLoop
lazy from swarmpy.manager.parts import ManagerContext, ManagerPart
lazy from swarmpy.plan.releases import history
lazy from swarmpy.plan.rules import Rules


class DataRollback(Feature):
    """Builds on the features for stacks and snapshots. `restic` is called only when the port is needed."""

    def __init__(self, restic: Callable[[], Restic]) -> None:
        self._restic = restic

    @staticmethod
    def rules() -> Rules:
        """Return the commands that advance or cancel a rollback, and the problem of a rollback
        that is stuck.
        """
        return Rules(commands=phases.COMMANDS, problems=(phases.held_up,))

    def manager_part(self, manager: ManagerContext) -> ManagerPart:
        """Return the leader's loop."""
        return ManagerPart(LeaderLoop("data-rollbacks", partial(_drive, restic=self._restic)))

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers of `stack rollback --data` and `service restore`."""
        return [DataRollbackApi(api, lambda: self._restic().in_cluster(api.unfiltered_control))]


async def _drive(leader: LeaderContext, restic: Callable[[], Restic]) -> None:
    with leader.watch(lambda old, new: old.releases is not new.releases) as watch:
        await watch.wait_until(lambda state: any(item.awaits_data for item in history.running(state)))
    await drive(leader, restic().in_cluster(lambda: leader))
