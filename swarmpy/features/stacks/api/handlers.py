"""`/swarmpy/v1/stacks`: validate and deploy all objects of a stack in one request."""

import asyncio
from collections.abc import Collection
from dataclasses import replace
from functools import partial
from typing import Annotated, Any, Literal

import msgspec
from aiohttp import web

from swarmpy.api import host_ports, render
from swarmpy.api import request as body
from swarmpy.api.audit import UNAUDITED, audit, skip_default_line
from swarmpy.api.context import ApiContext, restricted_user, shielded
from swarmpy.api.errors import HttpError, http_status, plain_errors
from swarmpy.api.resources.networks import check_name_free
from swarmpy.api.resources.secrets_configs import split_data
from swarmpy.api.router import Route, Target
from swarmpy.features.images.port import BlobStore
from swarmpy.features.stacks.api.apply import MAX_MESSAGE_LENGTH, apply, apply_as_release
from swarmpy.features.stacks.plan import deploy as stacks
from swarmpy.features.stacks.plan import kept_images, port_ranges, ports, reading, temporary
from swarmpy.features.stacks.plan.deploy.model import render_step
from swarmpy.features.stacks.plan.label_routes import choice
from swarmpy.features.stacks.plan.predecessor import Predecessor, project_nodes
from swarmpy.features.stacks.plan.settings import defaults, deployment, stored
from swarmpy.features.stacks.plan.settings.report import choice_items
from swarmpy.features.stacks.streams import (
    find_local_networks,
    inspect_sources,
    with_external_volumes,
    with_hidden_files,
    with_layer_databases,
)
from swarmpy.model.choices import LABEL_ROUTES
from swarmpy.model.commands import ChooseOverride, CreateNetwork, RecordComposeReading
from swarmpy.model.kinds import SERVICE
from swarmpy.model.objects import OverrideChoice, Release, Takeover
from swarmpy.model.specs import (
    NetworkSpec,
    ServiceSpec,
    compact_json,
    network_view,
    normalize_keys,
    service_view,
)
from swarmpy.model.warning_keys import MAX_KEYS, about, warning_key
from swarmpy.plan.access.admission import admit_step
from swarmpy.plan.access.ownership import Owner
from swarmpy.plan.access.roles import DEPLOY, READ
from swarmpy.plan.levels import gate_is_open
from swarmpy.plan.lookup.choices import is_chosen
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.releases import history
from swarmpy.plan.volume_lifecycle.image_volumes import deployment_warnings
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.kept_data import copy_ahead
lazy from swarmpy.features.stacks.plan import access, preflight
lazy from swarmpy.features.stacks.plan.obstacles import Obstacles

MAX_BODY_BYTES = 32 * 1024 * 1024
MAX_BUILDS = 1000
MAX_VARIABLES = 1000
"""A release records the names of its variables only if there are at most this many, and none is too long."""
MAX_VARIABLE_LENGTH = 200


class _DeployBody(msgspec.Struct, frozen=True, rename="pascal"):
    networks: tuple[dict[str, Any], ...] = ()
    secrets: tuple[dict[str, Any], ...] = ()
    configs: tuple[dict[str, Any], ...] = ()
    services: tuple[dict[str, Any], ...] = ()
    registry_auth: dict[str, str] = msgspec.field(default_factory=dict)
    """X-Registry-Auth values by service name."""
    prune: bool = False
    prune_files: bool = False
    recreate: bool = False
    declared: frozenset[str] = frozenset()
    binds: dict[str, stacks.Bind] = msgspec.field(default_factory=dict)
    optional: dict[str, stacks.OptionalKeys] = msgspec.field(default_factory=dict)
    """By service name, with an entry for every service."""
    atomic: bool = False
    message: Annotated[str, msgspec.Meta(max_length=MAX_MESSAGE_LENGTH)] = ""
    commit: Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{0,64}\Z")] = ""
    dirty: bool = False
    project: Annotated[str, msgspec.Meta(max_length=4096)] = ""
    variables: frozenset[str] | None = None
    warnings: frozenset[Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{12}\Z")]] = frozenset()
    """The keys of the client's own warnings."""
    locations: dict[str, str] = msgspec.field(default_factory=dict)
    """`KIND/NAME` to `FILE:LINE`, for an error that lists several objects."""
    builds: Annotated[tuple[str, ...], msgspec.Meta(max_length=MAX_BUILDS)] = ()
    """The names of the images that the client has yet to build and push."""
    files: tuple[str, ...] = ()
    """The Compose files, relative to the project's folder."""
    is_incomplete: bool = False
    """Whether the client has already found errors of its own, and only asks what else the stack lacks."""
    read_as_compose: bool = False
    reading_is_complete: bool = False
    """Whether the client has read everything in the files as Compose does, not only the variables.

    Later deployments must then do the same.
    """
    override: OverrideChoice | None = None
    add_routes: tuple[str, ...] = ()
    remove_routes: tuple[str, ...] = ()
    """The values of `--route` and `--route-rm`."""
    label_routes: bool | None = None
    run: str = ""
    needed: frozenset[str] = frozenset()
    """For `swarmpy run`: the name of its service, and those of that service's dependencies.

    No other service is added.
    """


class StacksApi:
    """Handlers for /swarmpy/v1/stacks."""

    def __init__(self, context: ApiContext, blobs: BlobStore | None) -> None:
        self._blobs = blobs
        self._context = context
        self._copying: dict[str, asyncio.Task[None]] = {}
        """By stack, the running task that copies the stack's volumes ahead of a release."""

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route(
                "POST",
                "/swarmpy/v1/stacks/{name}/deploy",
                self.deploy,
                DEPLOY,
                Target.STACK,
                audit="stack deploy started",
            ),
            Route(
                "POST", "/swarmpy/v1/stacks/{name}/check", self.check, DEPLOY, Target.STACK, audit=UNAUDITED
            ),
            Route("GET", "/swarmpy/v1/stacks/{name}/settings", self.settings, READ, Target.STACK_OR_PREVIEW),
        ]

    async def settings(self, request: web.Request) -> web.Response:
        """List what operators have set on a stack, and the default settings that do not apply to it."""
        state = await self._context.control().read_state()
        name = request.match_info["name"]
        whole = await self._context.unfiltered_control().read_state()
        items = (*deployment.listed(state, name), *defaults.listed(whole, name), *choice_items(state, name))
        listed = [item._asdict() for item in items]
        routed = stored.routed(stored.of(state, name))
        label_routes = is_chosen(state, LABEL_ROUTES, name)
        reply = {"settings": listed, "routed": routed, "label_routes": label_routes}
        return render.json_response(reply | ({"has_taken_over": True} if name in state.takeovers else {}))

    async def check(self, request: web.Request) -> web.Response:
        """Before a stack's images are built, report all that the stack lacks, and start copying
        its volumes.
        """
        params = body.convert(_DeployBody, await body.read_large_object(request, MAX_BODY_BYTES))
        try:
            stack, predecessor = await self._read_stack(request, params)
            if predecessor.node_id:  # For a take-over, only the plan tells what the tasks would mount.
                await self._plan(stack, predecessor)
        except stacks.StackError as error:
            return error_response(error, [])
        control = self._context.unfiltered_control()
        views = [service_view(text) for text, _ in stack.services]
        state = await control.read_state()
        if stack.name not in self._copying and not params.is_incomplete:
            self._copying[stack.name] = asyncio.create_task(
                copy_ahead(control.open_stream, state, stack.name)
            )
            self._copying[stack.name].add_done_callback(lambda _: self._copying.pop(stack.name))
        exposed = [view.name for view in views if view.ports and not state.service_named(view.name)]
        return render.json_response({"newly_exposed": exposed})

    async def _predecessor(self, name: str, _files: Collection[str], _builds: Collection[str]) -> Predecessor:
        """Return what to do about a Compose project of the stack's name. Raises StackError."""
        control = self._context.unfiltered_control()
        await host_ports.state_without(control, lambda state: project_nodes(state, name))
        return Predecessor()

    async def _read_stack(
        self, request: web.Request, params: _DeployBody
    ) -> tuple[stacks.Stack, Predecessor]:
        """Return the stack with its settings applied, as its user may deploy it, and its predecessor.

        Raises StackError.
        """
        stack = _stack(request.match_info["name"], params)
        predecessor = await self._predecessor(stack.name, params.files, params.builds)
        state = await self._context.unfiltered_control().read_state()
        predecessor.check(state, stack.name)
        user = restricted_user()
        obstacles = Obstacles(stack.name, params.locations)
        obstacles.has_stand_ins = params.is_incomplete
        if params.run:
            local_node = self._context.local.view().node_id
            stack, _ = choice.apply(state, stack, stored.of(state, stack.name), may_ask=False)
            stack = temporary.narrowed(state, stack, params.run, params.needed, local_node)
        else:
            with plain_errors():
                settings = deployment.with_flags(
                    state, stack.name, params.add_routes, params.remove_routes, is_admin=user is None
                )
                settings = deployment.with_override(state, settings, params.override)
                if params.reading_is_complete:
                    reading.check_gate(state)
                chosen = choice.of_flag(state, params.label_routes)
            stack, labels = choice.apply(state, stack, settings, choice=chosen)
            stack = replace(stack, label_choice=labels.choice)
            labels.report(obstacles)
            stack = port_ranges.with_free_ports(state, stack)
            stack = kept_images.applied(state, stack)
            stack = deployment.apply(state, stack, settings, "deploy")
            owner = Owner(state, stack.name)
            private = ports.private_ports(owner, [service_view(text) for text, _ in stack.services])
            if not any(port.host_ip for _, port in private):
                ports.check_way_in(owner, private, obstacles)
            stack = ports.without_private(state, stack)
            deployment.check_routes(state, stack, params.remove_routes)
        control = self._context.unfiltered_control()
        names = (network_view(text).name for text in stack.networks)
        local_networks = await find_local_networks(control.open_stream, state, names, user)
        obstacles.local_networks = predecessor.other_networks(local_networks)
        if not predecessor.node_id:
            state = await host_ports.settled_state(
                control, [service_view(text) for text, _ in stack.services]
            )
        state = predecessor.without(state)
        stack = predecessor.adapted(state, stack)
        if user is None:
            preflight.find(state, stack, obstacles)
            obstacles.check()
            return stack, predecessor
        return access.prepare(state, user, stack, obstacles, params.builds), predecessor

    async def _plan(
        self, stack: stacks.Stack, predecessor: Predecessor
    ) -> tuple[ClusterState, list[stacks.Step], Takeover | None]:
        """Return the state that was planned on, the steps, and any take-over. Raises StackError."""
        control = self._context.unfiltered_control()
        survey = await inspect_sources(control.open_stream, await control.read_state(), stack)
        survey = predecessor.surveyed(replace(survey, local_node=self._context.local.view().node_id))
        state = predecessor.without(await control.read_state())
        admit = partial(admit_step, self._context.rules())
        plan = partial(stacks.plan, state.at, state, seed=self._context.new_id(), survey=survey, admit=admit)
        steps = plan(stack) if restricted_user() is None else access.checked_plan(state, stack, plan)
        steps, takeover = predecessor.review(state, stack, steps, admit)
        steps = await with_external_volumes(control.open_stream, state, stack, steps)
        steps = await with_hidden_files(self._blobs, state, steps)
        steps = await with_layer_databases(control.open_stream, state, steps)
        for step in steps:
            # a recreated network has differences
            is_new = isinstance(step.command, CreateNetwork) and not step.differences
            if is_new and step.name not in predecessor.networks:
                await check_name_free(self._context, step.name)
        return state, steps, takeover

    async def deploy(self, request: web.Request) -> web.Response:
        """Validate all objects, then apply them unless ?plan=true. An error identifies the failing object."""
        params = body.convert(_DeployBody, await body.read_large_object(request, MAX_BODY_BYTES))
        dry_run = body.strict_flag(request, "plan") or params.is_incomplete
        number = None
        applied: list[stacks.Step] = []
        try:
            stack, predecessor = await self._read_stack(request, params)
            state, steps, takeover = await self._plan(stack, predecessor)
            if dry_run:
                skip_default_line()
            else:
                changes = sum(step.command is not None or step.kind == "directory" for step in steps)
                await audit(request, stack=stack.name, changes=changes)
                await self._record_reading(stack.name, params)
                for command in choice.commands(state, stack.name, stack.label_choice):
                    await self._context.submit(command)
                number = await shielded(self._apply(state, stack, params, steps, applied, takeover))
                # Record it again, because creating services outside a release can delete the record.
                await self._record_reading(stack.name, params)
                await self._record_choice_of_run(state, stack.name, params)
        except stacks.StackError as error:
            return error_response(error, applied)
        return steps_response(steps, release=number, optional=True, kept_images=sorted(stack.kept_images))

    async def _record_reading(self, name: str, params: _DeployBody) -> None:
        if not params.read_as_compose:
            return
        stored_reading = (await self._context.control().read_state()).compose_readings.get(name)
        if stored_reading is None or (params.reading_is_complete and not stored_reading.is_complete):
            await self._context.submit(
                RecordComposeReading(stack=name, is_complete=params.reading_is_complete)
            )

    async def _record_choice_of_run(self, before: ClusterState, name: str, params: _DeployBody) -> None:
        """Store the override choice of a `swarmpy run`, but only if that run begins the stack.

        A run in a deployed stack chooses nothing, because it may come from a laptop with different files.
        """
        begins_stack = all(service.view.is_temporary for service in owned(before, SERVICE, name))
        if params.run and params.override and begins_stack and gate_is_open(before):
            await self._context.submit(ChooseOverride(stack=name, choice=params.override))

    async def _apply(
        self,
        state: ClusterState,
        stack: stacks.Stack,
        params: _DeployBody,
        steps: list[stacks.Step],
        applied: list[stacks.Step],
        takeover: Takeover | None,
    ) -> int | None:
        """Apply the steps, and return the number of their release if they make one.

        A deployment that changes nothing is a release only if the last release did not succeed, or if it
        lacks a variable that the last release had, or if it changes a setting.
        """
        name = stack.name
        last = history.latest(state, name)
        unproven = last is None or last.state == "failed" or (last.state == "running" and params.atomic)
        has_fewer = params.variables is not None and not params.variables.issuperset(
            history.variables_in_use(state, name) or ()
        )
        has_changes = stored.differ(state, stack.settings) or any(step.command for step in steps)
        if stack.is_partial or not (unproven or has_fewer or has_changes):
            await apply(self._context, steps, applied)
            return None
        release = Release(
            id=self._context.new_id(),
            stack=name,
            source="deploy",
            message=params.message,
            commit=params.commit,
            dirty=params.dirty,
            atomic=params.atomic and takeover is None,
            takeover=takeover,
            variables=_variables(params),
            warnings=_warning_keys(state, params, steps),
            project=params.project if gate_is_open(state) else "",
            settings=stack.settings,
        )
        return await apply_as_release(self._context, state, release, steps, applied)


def _variables(params: _DeployBody) -> tuple[str, ...] | None:
    names = params.variables
    if names is None or len(names) > MAX_VARIABLES or any(len(name) > MAX_VARIABLE_LENGTH for name in names):
        return None
    return tuple(sorted(names))


def _warning_keys(state: ClusterState, params: _DeployBody, steps: list[stacks.Step]) -> tuple[str, ...]:
    """Return the keys of all warnings that the client prints for this deployment."""
    texts = [about(step.kind, step.name, text) for step in steps for text in step.warnings + step.remaining]
    for service in filter(None, (state.services.get(step.id) for step in steps if step.action != "leave")):
        texts += deployment_warnings(state, service)
    return tuple(sorted(params.warnings.union(map(warning_key, texts))))[:MAX_KEYS]


def _stack(name: str, params: _DeployBody) -> stacks.Stack:
    networks = tuple(compact_json(normalize_keys(NetworkSpec, item)) for item in params.networks)
    services = tuple(compact_json(normalize_keys(ServiceSpec, service)) for service in params.services)
    with plain_errors():
        names = [service_view(service).name for service in services]
        for network in networks:
            network_view(network)
    if not all(names) or len(set(names)) < len(names):
        raise HttpError(400, "each service in a stack must have a unique name")
    files: list[tuple[Literal["secret", "config"], str, bytes]] = []
    files += (("secret", *split_data(secret)) for secret in params.secrets)
    files += (("config", *split_data(config)) for config in params.configs)
    auth = [body.validate_auth(params.registry_auth.get(name, "")) for name in names]
    return stacks.Stack(
        name,
        networks,
        tuple(files),
        tuple(zip(services, auth, strict=True)),
        prune=params.prune,
        prune_files=params.prune_files,
        recreate=params.recreate,
        is_manual=True,
        declared=params.declared,
        binds=params.binds,
        optional=params.optional,
        user=restricted_user(),
    )


def steps_response(steps: list[stacks.Step], **fields: Any) -> web.Response:
    """Return the reply to a deployment or rollback."""
    listed = [render_step(step) for step in steps if step.action != "leave"]
    leftovers = [render_step(step) for step in steps if step.action == "leave"]
    return render.json_response({"steps": listed, "leftovers": leftovers, **fields})


def error_response(error: stacks.StackError, applied: list[stacks.Step]) -> web.Response:
    """Return an error that identifies the failing object, with the steps that were applied."""
    result = {"message": str(error), "kind": error.kind, "name": error.name}
    return render.json_response(
        {**result, "steps": list(map(render_step, applied))}, http_status(error.error)
    )
