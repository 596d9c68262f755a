"""Connects stacks and their releases to a node."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from swarmpy.node.feature import Feature

if TYPE_CHECKING:
    from swarmpy.agent.parts import AgentContext, AgentPart
    from swarmpy.api.context import ApiContext
    from swarmpy.api.router import Handlers
    from swarmpy.features.images.port import BlobStore
    from swarmpy.manager.parts import ManagerContext, ManagerPart
    from swarmpy.plan.rules import Rules


class Stacks(Feature):
    """Deploys a stack as a release. Docker's own `stack deploy` is a client, and works without this."""

    def __init__(self, blobs: BlobStore | None = None) -> None:
        self._blobs = blobs

    @staticmethod
    def rules() -> Rules:
        """Return the commands on releases, and the record of other commands in a stack's history."""
        from swarmpy.features.stacks.plan import shared_networks
        from swarmpy.features.stacks.plan.releases import admission, problems
        from swarmpy.plan.rules import Rules

        return Rules(
            commands=admission.COMMANDS,
            recorders=(admission.with_record,),
            problems=(problems.release_problems,),
            risks=(shared_networks.risks,),
        )

    def manager_part(self, manager: ManagerContext) -> ManagerPart:
        """Return the loop that drives running releases."""
        from swarmpy.features.stacks.leader import ReleaseDriver
        from swarmpy.manager.leader_loop import LeaderLoop
        from swarmpy.manager.parts import ManagerPart

        return ManagerPart(
            LeaderLoop("releases", lambda leader: ReleaseDriver(leader, manager.control.logs).run())
        )

    def agent_part(self, agent: AgentContext) -> AgentPart:
        """Return the store for the logs of failed releases, which only a manager is asked to use."""
        from swarmpy.features.stacks.agent import FailureLogStore

        return FailureLogStore(agent.disk)

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers for deployments and releases."""
        from swarmpy.features.stacks.api.handlers import StacksApi
        from swarmpy.features.stacks.api.releases import ReleasesApi

        return [StacksApi(api, self._blobs), ReleasesApi(api)]
