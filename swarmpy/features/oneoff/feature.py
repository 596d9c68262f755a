"""Connects one-off commands to a node."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from swarmpy.node.feature import Feature

if TYPE_CHECKING:
    from swarmpy.agent.parts import AgentContext, AgentPart
    from swarmpy.api.context import ApiContext
    from swarmpy.api.router import Handlers
    from swarmpy.features.oneoff.port import Consoles
    from swarmpy.manager.parts import ManagerContext, ManagerPart
    from swarmpy.plan.rules import Rules


class OneOffs(Feature):
    """Runs a command once, in a task that is made from a service but does not belong to it."""

    def __init__(self, consoles: Consoles) -> None:
        self._consoles = consoles

    @staticmethod
    def rules() -> Rules:
        """Return the commands on one-off tasks."""
        from swarmpy.features.oneoff.plan.admission import COMMANDS
        from swarmpy.plan.rules import Rules

        return Rules(commands=COMMANDS)

    def manager_part(self, manager: ManagerContext) -> ManagerPart:
        """Return the loop that cleans up after commands."""
        from swarmpy.features.oneoff.leader import clean_up
        from swarmpy.manager.leader_loop import LeaderLoop
        from swarmpy.manager.parts import ManagerPart

        return ManagerPart(LeaderLoop("one-offs", clean_up))

    def agent_part(self, agent: AgentContext) -> AgentPart:
        """Return the part that attaches clients to containers."""
        from swarmpy.features.oneoff.agent import Attachments

        return Attachments(agent.state, self._consoles)

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers that `swarmpy run` uses."""
        from swarmpy.features.oneoff.api import OneOffsApi

        return [OneOffsApi(api)]
