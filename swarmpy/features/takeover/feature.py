"""Connects take-overs to a node."""

from collections.abc import Callable, Sequence
from functools import partial

from swarmpy.node.feature import Feature
lazy from swarmpy.agent.parts import AgentContext, AgentPart
lazy from swarmpy.api.context import ApiContext
lazy from swarmpy.api.router import Handlers
lazy from swarmpy.features.images.port import BlobStore
lazy from swarmpy.features.snapshots.port.restic import Restic
lazy from swarmpy.features.takeover.agent import TakeoverPart
lazy from swarmpy.features.takeover.api import TakeoverApi
lazy from swarmpy.features.takeover.leader import drive
lazy from swarmpy.features.takeover.plan import phases
lazy from swarmpy.features.takeover.port import Projects
lazy from swarmpy.manager.leader_loop import LeaderContext, LeaderLoop
lazy from swarmpy.manager.parts import ManagerContext, ManagerPart
lazy from swarmpy.plan.rules import Rules


class Takeovers(Feature):
    """Builds on the features for stacks and snapshots. Each port is created only when it is needed."""

    def __init__(
        self, projects: Callable[[], Projects], restic: Callable[[], Restic], blobs: BlobStore | None = None
    ) -> None:
        self._projects = projects
        self._restic = restic
        self._blobs = blobs

    @staticmethod
    def rules() -> Rules:
        """Return the commands that begin, advance and undo a take-over, and its problems."""
        return Rules(commands=phases.COMMANDS, amendments=(phases.amend,), problems=(phases.problems,))

    def manager_part(self, manager: ManagerContext) -> ManagerPart:
        """Return the leader's loop."""
        return ManagerPart(LeaderLoop("takeovers", partial(_drive, restic=self._restic)))

    def agent_part(self, agent: AgentContext) -> AgentPart:
        """Return the part that controls this node's projects."""
        return TakeoverPart(self._projects)

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers of `--take-over` and `stack hand-back`."""
        return [TakeoverApi(api, self._blobs, lambda: self._restic().in_cluster(api.unfiltered_control))]


async def _drive(leader: LeaderContext, restic: Callable[[], Restic]) -> None:
    with leader.watch(lambda _, new: bool(new.takeovers.rows)) as watch:
        await watch.wait_until(lambda state: state.takeovers.rows)
    await drive(leader, restic().in_cluster(lambda: leader))
