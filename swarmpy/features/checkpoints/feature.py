"""Connects checkpoints to a node."""

from collections.abc import Callable

from swarmpy.node.feature import Feature
lazy from swarmpy.agent.parts import AgentContext, AgentPart
lazy from swarmpy.features.checkpoints.agent.part import CheckpointPart
lazy from swarmpy.features.checkpoints.leader import Driver
lazy from swarmpy.features.checkpoints.plan import admission, problems
lazy from swarmpy.features.checkpoints.port import CheckpointPorts
lazy from swarmpy.manager.leader_loop import LeaderContext, LeaderLoop
lazy from swarmpy.manager.parts import ManagerContext, ManagerPart
lazy from swarmpy.plan.rules import Rules


class Checkpoints(Feature):
    """Copies a service's volumes before a new image runs on them, and puts them back if it fails."""

    def __init__(self, ports: Callable[[], CheckpointPorts]) -> None:
        self._ports = ports

    @staticmethod
    def rules() -> Rules:
        """Return the commands on checkpoints, the rule that begins one with an update, and their reports."""
        return Rules(
            commands=admission.COMMANDS,
            amendments=(admission.amend,),
            problems=(problems.checkpoint_problems,),
            notes=(problems.service_notes,),
        )

    def manager_part(self, manager: ManagerContext) -> ManagerPart:
        """Return the leader's loop."""
        return ManagerPart(LeaderLoop("checkpoints", _drive))

    def agent_part(self, agent: AgentContext) -> AgentPart:
        """Return the part that makes this node's copies."""
        return CheckpointPart(agent, self._ports)


async def _drive(leader: LeaderContext) -> None:
    with leader.watch(lambda _, new: bool(new.checkpoints.rows)) as watch:
        await watch.wait_until(lambda state: state.checkpoints.rows)
    await Driver(leader).run()
