"""Connects rollbacks with data to a node."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from swarmpy.node.feature import Feature

if TYPE_CHECKING:
    from swarmpy.api.context import ApiContext
    from swarmpy.api.router import Handlers
    from swarmpy.features.snapshots.port.restic import Restic
    from swarmpy.manager.leader_loop import LeaderContext
    from swarmpy.manager.parts import ManagerContext, ManagerPart
    from swarmpy.plan.rules import Rules


class DataRollback(Feature):
    """Builds on the features for stacks and snapshots. `restic` is called only when the port is needed."""

    def __init__(self, restic: Callable[[], Restic]) -> None:
        self._restic = restic

    @staticmethod
    def rules() -> Rules:
        """Return the command that advances a rollback, and the problem of one that is held up."""
        from swarmpy.features.data_rollback.plan import phases
        from swarmpy.plan.rules import Rules

        return Rules(commands=phases.COMMANDS, problems=(phases.held_up,))

    def manager_part(self, manager: ManagerContext) -> ManagerPart:
        """Return the leader's loop."""
        from swarmpy.manager.leader_loop import LeaderLoop
        from swarmpy.manager.parts import ManagerPart

        return ManagerPart(LeaderLoop("data-rollbacks", partial(_drive, restic=self._restic)))

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handler of `stack rollback --data`."""
        from swarmpy.features.data_rollback.api import DataRollbackApi

        return [DataRollbackApi(api, lambda: self._restic().in_cluster(api.control))]


async def _drive(leader: LeaderContext, restic: Callable[[], Restic]) -> None:
    from swarmpy.plan.releases import history

    with leader.watch(lambda old, new: old.releases is not new.releases) as watch:
        await watch.wait_until(lambda state: any(item.awaits_data for item in history.running(state)))
    from swarmpy.features.data_rollback.leader import drive

    await drive(leader, restic().in_cluster(lambda: leader))
