"""Plans a loaded commit, with the nodes' answers. The leader deploys the plan, and --plan shows it."""

from collections.abc import Callable
from contextlib import suppress

import msgspec

from swarmpy.features.git.plan import (
    builds,
    deployment,
    manual,
    preview_grants,
    preview_specs,
    published_ports,
    status,
)
from swarmpy.features.git.plan.deployment import Request
from swarmpy.features.git.port import Project
from swarmpy.features.stacks.plan import deploy as stacks
from swarmpy.features.stacks.plan.copies import references
from swarmpy.features.stacks.plan.label_routes import choice
from swarmpy.features.stacks.plan.label_routes.conversion import Outcome
from swarmpy.features.stacks.plan.obstacles import Obstacles
from swarmpy.features.stacks.plan.ports import PrivatePorts, check_way_in
from swarmpy.features.stacks.plan.predecessor import Predecessor
from swarmpy.features.stacks.plan.settings import stored
from swarmpy.features.stacks.streams import find_local_networks, inspect_sources, with_external_volumes
from swarmpy.features.takeover.streams import find_project
from swarmpy.model import compose_terms, decoding
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.objects import Build, StackSettings, Takeover, User
from swarmpy.model.specs import compact_json, service_view
from swarmpy.plan.access.masking import Mask
from swarmpy.plan.access.ownership import Owner
from swarmpy.plan.declaration import AdmitStep
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import OpenStream


class CommitPlanner:
    """Plans one build, as often as asked. `state` returns the present cluster state."""

    def __init__(
        self,
        state: Callable[[], ClusterState],
        open_stream: OpenStream,
        admit: AdmitStep,
        build: Build,
        mask: Mask,
    ) -> None:
        self._state = state
        self._open_stream = open_stream
        self._admit = admit
        self._build = build
        self._mask = mask
        self._follow = state().follows[build.stack]
        settings = status.origin_of(state(), self._follow).settings
        assert settings is not None
        self._settings = settings
        self._project = Project()
        self._private: PrivatePorts = ()
        self.warnings: list[str] = []
        """The warnings about the commit as a whole, as opposed to those about one step."""
        self.has_closed_ports = False
        self.labels = choice.Decision(build.stack, Outcome())
        self.stack_settings: StackSettings | None = None
        """The settings that the last plan includes."""
        self.takeover: Takeover | None = None

    @property
    def _owner(self) -> Owner:
        return Owner(self._state(), self._follow.id)

    def read(self, now: int, project: Project) -> Request:
        """Return the objects of the commit. Raises InvalidArgument."""
        self._project = project
        if project.lacks_compose_file:
            raise InvalidArgument(project.error)
        try:
            request = decoding.convert(project.request, Request)
        except msgspec.ValidationError as error:
            raise InvalidArgument(f"invalid stack: {error}") from None
        if not self._follow.parent:  # the loader has converted a preview's
            request = self._with_label_routes(request)
        for spec in request.services:
            with suppress(InvalidArgument):  # the plan reports it
                self._mask.reveal_spec(service_view(compact_json(spec)))
        self.warnings += project.warnings
        if self._follow.parent:
            for network in request.networks:
                references.drop_subnets(network)
            self.warnings += preview_specs.confine(
                now, self._state(), self._follow, request.services, project.sections
            )
        return request

    def _with_label_routes(self, request: Request) -> Request:
        networks = list(request.networks)
        settings = stored.of(self._state(), self._follow.id)
        may_ask = not self._build.run
        self.labels = choice.decide(self._state(), settings, networks, request.services, may_ask=may_ask)
        self._mask.reveal((*self.labels.outcome.names, *self.labels.flags, *self.labels.outcome.networks))
        return msgspec.structs.replace(request, networks=tuple(networks))

    def close_ports(self, request: Request) -> list[str]:
        """Remove the ports that are meant for development, and return the notes.

        This is not called for a preview, which publishes no ports.
        """
        self._private = published_ports.private_ports(self._owner, request.services)
        notes = published_ports.leave_out(self._owner, request.services, self._build.commit)
        self.has_closed_ports = bool(notes)
        return notes + published_ports.first_notes(self._owner, request.services)

    async def plan(self, user: User, request: Request, seed: str) -> list[stacks.Step]:
        """Return the steps. Raises one ClusterError that names all that is missing."""
        obstacles = self._obstacles(user, request)
        names = [str(network.get("Name", "")) for network in request.networks]
        local_networks = await find_local_networks(self._open_stream, self._state(), names, user)
        built = [section.names[0] for section in self._project.sections]
        logins = {} if self._follow.parent else self._settings.logins
        predecessor = await self._predecessor(request, built)
        obstacles.local_networks = predecessor.other_networks(local_networks)
        try:
            predecessor.check(self._state(), self._follow.id)
            state = predecessor.without(self._state())
            stack = deployment.checked_stack(
                state,
                user,
                request,
                logins,
                obstacles,
                built,
                self._build,
                (self.labels.outcome, predecessor),
            )
            survey = predecessor.surveyed(await inspect_sources(self._open_stream, self._state(), stack))
            state = predecessor.without(self._state())
            self.stack_settings = stack.settings
            steps = deployment.plan(state, stack, seed, survey, self._admit)
            steps, self.takeover = predecessor.review(state, stack, steps, self._admit)
            steps = await with_external_volumes(self._open_stream, state, stack, steps)
            return manual.annotated(state, stack.name, steps)
        except stacks.StackError as error:
            self._mask.reveal(obstacles.grants)  # an admin must be able to copy them
            if error.kind == "stack":
                raise error.error from None
            where = request.locations.get(f"{error.kind}/{error.name}")
            text = compose_terms.reworded(str(error))
            raise type(error.error)(f"{where}: {text}" if where else text) from None

    async def _predecessor(self, request: Request, built: list[str]) -> Predecessor:
        if not self._build.take_over:
            return Predecessor()
        return await find_project(self._open_stream, self._state(), self._follow.id, request.files, built)

    def _obstacles(self, user: User, request: Request) -> Obstacles:
        """Return what is known to be wrong before the specs are checked."""
        stack = self._follow.id
        obstacles = Obstacles(stack, request.locations)
        if self._follow.parent:
            obstacles = preview_grants.PreviewObstacles(
                self._follow, self._settings.preview_grants, request.locations
            )
        elif not deployment.routed_services(self._owner, request.services):
            obstacles = published_ports.UnroutedObstacles(stack, request.locations)
        check_way_in(self._owner, self._private, obstacles)
        for line in self._project.error.splitlines():
            obstacles.add_error("stack", stack, InvalidArgument(line))
        obstacles.has_stand_ins = self._project.has_stand_ins
        if not self._build.run:
            self.labels.report(obstacles)
        builds.find_obstacles(self._state(), user, self._project.sections, obstacles)
        return obstacles
