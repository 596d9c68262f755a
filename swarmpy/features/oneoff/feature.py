"""Connects one-off commands to a node."""

from collections.abc import Sequence

from swarmpy.node.feature import Feature
lazy from swarmpy.agent.parts import AgentContext, AgentPart
lazy from swarmpy.api.context import ApiContext
lazy from swarmpy.api.router import Handlers
lazy from swarmpy.features.oneoff.agent import Attachments
lazy from swarmpy.features.oneoff.api import OneOffsApi
lazy from swarmpy.features.oneoff.leader import clean_up
lazy from swarmpy.features.oneoff.plan.admission import COMMANDS
lazy from swarmpy.features.oneoff.port import Consoles
lazy from swarmpy.manager.leader_loop import LeaderLoop
lazy from swarmpy.manager.parts import ManagerContext, ManagerPart
lazy from swarmpy.plan.rules import Rules


class OneOffs(Feature):
    """Runs a command once, in a task that is made from a service but does not belong to it."""

    def __init__(self, consoles: Consoles) -> None:
        self._consoles = consoles

    @staticmethod
    def rules() -> Rules:
        """Return the commands on one-off tasks."""
        return Rules(commands=COMMANDS)

    def manager_part(self, manager: ManagerContext) -> ManagerPart:
        """Return the loop that cleans up after commands."""
        return ManagerPart(LeaderLoop("one-offs", clean_up))

    def agent_part(self, agent: AgentContext) -> AgentPart:
        """Return the part that attaches clients to containers."""
        return Attachments(agent.state, self._consoles)

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers that `swarmpy run` uses."""
        return [OneOffsApi(api)]
