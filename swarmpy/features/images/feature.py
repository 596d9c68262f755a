"""Connects pushed images to a node."""

from collections.abc import Sequence

from swarmpy.node.feature import Feature
lazy from swarmpy.agent.parts import AgentContext, AgentPart
lazy from swarmpy.api.context import ApiContext
lazy from swarmpy.api.router import Handlers
lazy from swarmpy.features.images.agent.part import ImagesPart
lazy from swarmpy.features.images.api.handlers import ImagesApi
lazy from swarmpy.features.images.manager.part import ReplicaPart
lazy from swarmpy.features.images.plan import admission, standby
lazy from swarmpy.features.images.port import ImagePorts
lazy from swarmpy.manager.parts import ManagerContext, ManagerPart
lazy from swarmpy.plan.rules import Rules


class Images(Feature):
    """`ports` is None in the simulator, whose images have no content. Only the rules apply then."""

    def __init__(self, ports: ImagePorts | None) -> None:
        self._ports = ports

    @staticmethod
    def rules() -> Rules:
        """Return the commands on pushed images, and the risk of a missing standby image."""
        return Rules(commands=admission.COMMANDS, risks=(standby.risks,))

    def manager_part(self, manager: ManagerContext) -> ManagerPart | None:
        """Return the manager's copies of the images."""
        return ReplicaPart(manager, self._ports.store) if self._ports else None

    def agent_part(self, agent: AgentContext) -> AgentPart | None:
        """Return what fetches and serves images."""
        return ImagesPart(agent, self._ports) if self._ports else None

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers for pushed images."""
        return [ImagesApi(api, self._ports)]
