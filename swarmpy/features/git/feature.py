"""Connects followed stacks to a node."""

from collections.abc import Callable, Sequence
from functools import cache, partial

from swarmpy.agent.parts import AgentContext, AgentPart
from swarmpy.model.calls import Empty
from swarmpy.model.streams.builds import BUILD, CHECK_BUILDKIT, BuildKitStatus
from swarmpy.node.feature import Feature
from swarmpy.streams.calls import Handler, answer, handle
lazy from swarmpy.api.context import ApiContext
lazy from swarmpy.api.router import Handlers
lazy from swarmpy.features.git.agent import BuildStream, check_buildkit
lazy from swarmpy.features.git.api.env import EnvApi
lazy from swarmpy.features.git.api.follows import FollowsApi
lazy from swarmpy.features.git.api.runs import RunsApi
lazy from swarmpy.features.git.leader.deployment import Site
lazy from swarmpy.features.git.leader.follower import Follower
lazy from swarmpy.features.git.plan import admission, manual, preview_routes, shared_paths, status, variables
lazy from swarmpy.features.git.port import GitPorts
lazy from swarmpy.features.images.port import ImagePorts
lazy from swarmpy.manager.leader_loop import LeaderContext, LeaderLoop
lazy from swarmpy.manager.parts import ManagerContext, ManagerPart
lazy from swarmpy.plan.access.admission import admit_step
lazy from swarmpy.plan.rules import Rules
lazy from swarmpy.ports import Channel


class Git(Feature):
    """Creates its `ports` on first use. Without `images`, it deploys only commits that build nothing."""

    def __init__(self, ports: Callable[[], GitPorts], images: ImagePorts | None) -> None:
        self._ports = cache(ports)
        self._images = images
        self._is_manager = False
        self._exported: set[str] = set()

    @staticmethod
    def rules() -> Rules:
        """Return the commands of followed stacks, their problems, and their lines in `explain`."""
        return Rules(
            commands=admission.COMMANDS,
            recorders=(manual.with_warning, variables.with_record, preview_routes.with_redeployment),
            risks=(shared_paths.shared_path_risks,),
            problems=(
                status.follow_problems,
                variables.conflict_problems,
                variables.failure_problems,
            ),
            notes=(status.follow_notes,),
        )

    def manager_part(self, manager: ManagerContext) -> ManagerPart:
        """Return the loop that polls and deploys."""
        self._is_manager = True
        return ManagerPart(LeaderLoop("follows", partial(self._follow, manager)))

    async def _follow(self, manager: ManagerContext, leader: LeaderContext) -> None:
        await leader.wait_until(lambda state: state.follows.rows)
        admit = partial(admit_step, manager.rules)
        store = self._images.store if self._images else None
        await Follower(Site(leader, manager.node_id, admit, self._ports(), store)).run()

    def agent_part(self, agent: AgentContext) -> AgentPart | None:
        """Return the handlers of builds."""
        if self._images is None:
            return None
        build = partial(self._build, agent)
        return _Builds([handle(BUILD, build), answer(CHECK_BUILDKIT, self._check_buildkit)])

    async def _check_buildkit(self, _request: Empty) -> BuildKitStatus:
        return await check_buildkit(self._ports())

    async def _build(self, agent: AgentContext, channel: Channel, _request: Empty) -> None:
        assert self._images is not None
        stream = BuildStream(self._ports(), self._images, channel, agent.state)
        await stream.serve(None if self._is_manager else self._exported)

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers for followed stacks."""
        return [FollowsApi(api, self._ports), EnvApi(api, self._ports), RunsApi(api)]


class _Builds(AgentPart):
    def __init__(self, handlers: list[Handler]) -> None:
        self._handlers = handlers

    def handlers(self) -> list[Handler]:
        return self._handlers
