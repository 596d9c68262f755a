"""Connects checkpoints to a node."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from swarmpy.node.feature import Feature

if TYPE_CHECKING:
    from swarmpy.agent.parts import AgentContext, AgentPart
    from swarmpy.api.context import ApiContext
    from swarmpy.api.router import Handlers
    from swarmpy.features.checkpoints.port import CheckpointPorts
    from swarmpy.manager.leader_loop import LeaderContext
    from swarmpy.manager.parts import ManagerContext, ManagerPart
    from swarmpy.plan.rules import Rules


class Checkpoints(Feature):
    """Copies a service's volumes before a new image runs on them, and puts them back if it fails."""

    def __init__(self, ports: Callable[[], CheckpointPorts]) -> None:
        self._ports = ports

    @staticmethod
    def rules() -> Rules:
        """Return what updates have to do with checkpoints, and what is reported about them."""
        from swarmpy.features.checkpoints.plan import admission, problems
        from swarmpy.plan.rules import Rules

        return Rules(
            commands=admission.COMMANDS,
            amendments=(admission.amend,),
            problems=(problems.checkpoint_problems,),
            notes=(problems.service_notes,),
        )

    def manager_part(self, manager: ManagerContext) -> ManagerPart:
        """Return the leader's loop."""
        from swarmpy.manager.leader_loop import LeaderLoop
        from swarmpy.manager.parts import ManagerPart

        return ManagerPart(LeaderLoop("checkpoints", _drive))

    def agent_part(self, agent: AgentContext) -> AgentPart:
        """Return the part that makes this node's copies."""
        from swarmpy.features.checkpoints.agent.part import CheckpointPart

        return CheckpointPart(agent, self._ports)

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handler of `service restore`."""
        from swarmpy.features.checkpoints.api import CheckpointsApi

        return [CheckpointsApi(api)]


async def _drive(leader: LeaderContext) -> None:
    with leader.watch(lambda _, new: bool(new.checkpoints.rows)) as watch:
        await watch.wait_until(lambda state: state.checkpoints.rows)
    from swarmpy.features.checkpoints.leader import Driver

    await Driver(leader).run()
