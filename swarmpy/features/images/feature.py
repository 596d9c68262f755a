"""Connects pushed images to a node."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from swarmpy.node.feature import Feature

if TYPE_CHECKING:
    from swarmpy.agent.parts import AgentContext, AgentPart
    from swarmpy.api.context import ApiContext
    from swarmpy.api.router import Handlers
    from swarmpy.features.images.port import ImagePorts
    from swarmpy.manager.parts import ManagerContext, ManagerPart
    from swarmpy.plan.rules import Rules


class Images(Feature):
    """`ports` is None in the simulator, whose images have no content. Only the rules apply then."""

    def __init__(self, ports: ImagePorts | None) -> None:
        self._ports = ports

    @staticmethod
    def rules() -> Rules:
        """Return the commands on pushed images, and the risk of a missing standby image."""
        from swarmpy.features.images.plan import admission, standby
        from swarmpy.plan.rules import Rules

        return Rules(commands=admission.COMMANDS, risks=(standby.risks,))

    def manager_part(self, manager: ManagerContext) -> ManagerPart | None:
        """Return the manager's copies of the images."""
        from swarmpy.features.images.manager.part import ReplicaPart

        return ReplicaPart(manager, self._ports.store) if self._ports else None

    def agent_part(self, agent: AgentContext) -> AgentPart | None:
        """Return what fetches and serves images."""
        from swarmpy.features.images.agent.part import ImagesPart

        return ImagesPart(agent, self._ports) if self._ports else None

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers for pushed images."""
        from swarmpy.features.images.api.handlers import ImagesApi

        return [ImagesApi(api, self._ports)]
