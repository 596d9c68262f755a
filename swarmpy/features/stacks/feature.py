"""Connects stacks and their releases to a node."""

from collections.abc import Sequence

from swarmpy.node.feature import Feature
lazy from swarmpy.agent.parts import AgentContext, AgentPart
lazy from swarmpy.api.context import ApiContext
lazy from swarmpy.api.router import Handlers
lazy from swarmpy.features.images.port import BlobStore
lazy from swarmpy.features.stacks.agent import FailureLogStore
lazy from swarmpy.features.stacks.api.handlers import StacksApi
lazy from swarmpy.features.stacks.api.passwords import PasswordsApi
lazy from swarmpy.features.stacks.api.releases import ReleasesApi
lazy from swarmpy.features.stacks.leader import ReleaseDriver
lazy from swarmpy.features.stacks.plan import passwords, reading
lazy from swarmpy.features.stacks.plan.releases import admission, problems
lazy from swarmpy.features.stacks.plan.settings import deployment, requests
lazy from swarmpy.manager.leader_loop import LeaderLoop
lazy from swarmpy.manager.parts import ManagerContext, ManagerPart
lazy from swarmpy.plan.rules import Rules


class Stacks(Feature):
    """Deploys a stack as a release. Docker's own `stack deploy` is a client, and works without this."""

    def __init__(self, blobs: BlobStore | None = None) -> None:
        self._blobs = blobs

    @staticmethod
    def rules() -> Rules:
        """Return the commands on releases, and the record of other commands in a stack's history."""
        return Rules(
            commands=(*admission.COMMANDS, *passwords.COMMANDS, *reading.COMMANDS, *deployment.COMMANDS),
            amendments=(passwords.remember,),
            recorders=(admission.with_record, reading.end_for_other_clients),
            wrappers=(requests.admit,),
            problems=(problems.release_problems,),
            risks=(passwords.risks,),
        )

    def manager_part(self, manager: ManagerContext) -> ManagerPart:
        """Return the loop that drives running releases."""
        return ManagerPart(
            LeaderLoop("releases", lambda leader: ReleaseDriver(leader, manager.control.logs).run())
        )

    def agent_part(self, agent: AgentContext) -> AgentPart:
        """Return the store for the logs of failed releases, which only a manager is asked to use."""
        return FailureLogStore(agent.disk)

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers for deployments and releases."""
        return [StacksApi(api, self._blobs), ReleasesApi(api), PasswordsApi(api)]
