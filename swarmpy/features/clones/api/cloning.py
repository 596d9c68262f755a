"""Handles one request for a clone. All checks run before the single command that creates anything."""

import dataclasses
from collections.abc import Callable
from functools import partial
from typing import Annotated

import msgspec
from msgspec.structs import replace

from swarmpy.api import render
from swarmpy.api.context import ApiContext, restricted_user
from swarmpy.api.resources.networks import check_name_free
from swarmpy.api.volumes.moves import Emit
from swarmpy.features.clones.api import passwords
from swarmpy.features.clones.api.data import DataSource
from swarmpy.features.clones.plan import access, admission, blueprint, copies, placement
from swarmpy.features.clones.plan.blueprint import Original
from swarmpy.features.data_rollback.plan.choice import present_number, without_failures
from swarmpy.features.snapshots.api.moments import Finder
from swarmpy.features.snapshots.port.restic import Restic
from swarmpy.features.stacks.plan import access as stack_access
from swarmpy.features.stacks.plan import deploy
from swarmpy.features.stacks.plan.deploy.model import render_step
from swarmpy.features.stacks.plan.releases import rollback
from swarmpy.features.stacks.plan.releases import steps as stored
from swarmpy.features.stacks.plan.releases.execution import check_idle
from swarmpy.features.stacks.plan.releases.undo import by_release
from swarmpy.features.stacks.plan.settings import deployment
from swarmpy.model.commands import CreateNetwork, StartClone
from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.objects import Clone, Release, ReleaseData, Service
from swarmpy.model.specs import SECOND, service_view
from swarmpy.plan.access.admission import admit_step
from swarmpy.plan.access.ownership import Owner
from swarmpy.plan.access.specs import check_stack
from swarmpy.plan.releases import history, specs
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.plan.volumes.saved import short_time
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState


class Body(msgspec.Struct, frozen=True, rename="pascal", forbid_unknown_fields=True):
    """A request. `at`, `span` and `snapshot` choose a time as the parameters of a volume's restore do."""

    target: Annotated[str, msgspec.Meta(pattern=r"^[a-zA-Z0-9][a-zA-Z0-9_-]{0,60}\Z")]
    routes: Annotated[tuple[str, ...], msgspec.Meta(max_length=100)] = ()
    overwrite: bool = False
    no_isolation: bool = False
    at: Annotated[int, msgspec.Meta(ge=0, le=1 << 33)] | None = None
    span: Annotated[int, msgspec.Meta(ge=1, le=1 << 33)] = 1
    snapshot: str = ""


class Cloning:
    """Plans the release of a clone, and submits it."""

    def __init__(
        self, context: ApiContext, restic: Callable[[], Restic], source: str, params: Body, emit: Emit
    ) -> None:
        self._context = context
        self._control = context.unfiltered_control()
        self._restic = restic
        self._source = source
        self._target = params.target
        self._params = params
        self._user = restricted_user()
        self._key = context.new_id()
        self._admit = partial(admit_step, context.rules())
        self._data = DataSource(self._control, source, self._user, emit)
        self._notes: list[str] = []
        self._has_time = bool(params.snapshot) or params.at is not None

    async def start(self) -> render.Json:
        """Submit the clone's release, and return the reply that describes the clone. Raises ClusterError."""
        state = await self._control.read_state()
        if self._user is not None:
            check_stack(self._user, self._target, f"stack {self._target}")
        check_idle(state, self._source)
        params = self._params
        only_lifts = params.no_isolation and not (params.routes or self._has_time)
        try:
            if params.overwrite or (only_lifts and self._target in state.clones):
                return await self._change(state)
            return await self._create(state)
        except deploy.StackError as error:
            raise type(error.error)(str(error)) from None

    async def _original(self, state: ClusterState) -> Original:
        """Return the source's services and networks as they were at the requested time, or as they are now.

        If the release of that time has expired, `--overwrite` uses the present specs, because an existing
        clone needs only their mounts.
        """
        original = blueprint.present(state, self._source)
        if self._has_time:
            at = self._params.snapshot or (self._params.at or 0) * SECOND
            finder = Finder(self._restic(), state, at, self._params.span, self._user)
            moment = await finder.stack(self._source)
            self._data.moment = moment
            self._notes += moment.notes
            with_specs, release = moment.with_release(state)
            if release is not None:
                with_specs, release, notes = without_failures(with_specs, release)
                original = blueprint.earlier(with_specs, release)
                self._notes += notes
            elif not self._params.overwrite:
                raise FailedPrecondition(
                    f"the release of {short_time(moment.taken_at)} has expired. If the present code can read "
                    "the data of that time, clone without --at, and then repeat this with --overwrite"
                )
        if self._user is not None:
            access.check_specs(state, self._source, original.views)
        return original

    async def _create(self, state: ClusterState) -> render.Json:
        admission.check_new(state, self._source, self._target)
        original = await self._original(state)
        password = self._context.new_id()
        clone = Clone(
            id=self._target,
            source=self._source,
            basic_auth=passwords.basic_auth(password, self._context.new_id()),
            is_isolated=not self._params.no_isolation,
        )
        clone, stack = blueprint.build(state, clone, original, self._params.routes, self._user)
        draft = state.with_changes([Put(clone)])
        assert stack.settings is not None
        stack = deployment.apply(draft, stack, stack.settings, "deploy")
        texts = [text for text, _ in stack.services]
        stack = self._without_finished_jobs(clone, stack)
        steps = await self._plan(draft, stack)
        services = [Service(id="", name=service_view(text).name, spec=text) for text, _ in stack.services]
        data = await self._copy_data(state, clone, original, texts, services)
        packed = stored.pack(stored.from_plan(blueprint.by_reference(state, clone, original, steps)))
        if len(packed) > stored.MAX_BYTES:
            raise InvalidArgument(f"stack {self._source} is too large for a release, and so for a clone")
        release = Release(
            id=self._key,
            stack=self._target,
            source="deploy",
            message=f"clone of {self._source}",
            commit=original.release.commit,
            dirty=original.release.dirty,
            variables=history.variables_in_use(state, self._source),
            settings=stack.settings,
            steps=packed,
            data=replace(data, creates=True),
        )
        routes = [route for service in services for route in service.view.routes]
        return await self._submit(clone, release, None, steps) | {
            "user": passwords.USER,
            "password": password,
            "urls": [f"{'http' if one.tls == 'off' else 'https'}://{one.address}" for one in routes],
        }

    def _without_finished_jobs(self, clone: Clone, stack: deploy.Stack) -> deploy.Stack:
        self._notes += (
            f"job {name} has run on this data, so it is left out until another version is deployed"
            for name in clone.finished_jobs
        )
        kept = (one for one in stack.services if service_view(one[0]).name not in clone.finished_jobs)
        return dataclasses.replace(stack, services=tuple(kept))

    async def _plan(self, draft: ClusterState, stack: deploy.Stack) -> list[deploy.Step]:
        if self._user is not None:
            stack = stack_access.prepare(draft, self._user, stack)
        steps = deploy.plan(draft.at, draft, stack, self._key, admit=self._admit)
        for step in steps:
            if isinstance(step.command, CreateNetwork):
                await check_name_free(self._context, step.name)
        return steps

    async def _change(self, state: ClusterState) -> render.Json:
        clone = admission.existing(state, self._source, self._target)
        if self._params.routes:
            raise InvalidArgument(
                "--overwrite keeps the clone's routes: leave out --route, and change them with "
                "'swarmpy stack deploy --route' or 'swarmpy service update --route-add'"
            )
        latest = history.releases_of(state, clone.id)[-1]
        release = Release(id=self._key, stack=clone.id, source="clone", message="isolation lifted")
        steps: list[deploy.Step] = []
        if self._params.no_isolation and clone.is_isolated:
            clone = replace(clone, is_isolated=False)
            draft = state.with_changes([Put(clone)])
            target = history.numbered(state, clone.id, present_number(state, clone.id))
            steps = rollback.plan(state.at, draft, target, self._key, admit=self._admit, user=self._user)
            steps = [step for step in steps if step.command is not None]
        release = replace(release, steps=stored.encode(stored.from_plan(steps)))
        if not self._params.overwrite:
            return await self._submit(clone, release, latest.number, steps)
        services = Owner(state, clone.id).own_services
        texts = [service.spec for service in services]
        data = await self._copy_data(state, clone, await self._original(state), texts, services)
        if not data.volumes:
            raise FailedPrecondition(f"stack {self._source} has no data for the volumes of {clone.id}")
        self._notes += (
            f"job {service.name} has not run on this data: the next deployment runs it"
            for service in services
            if service.view.is_job and service.runs is None
        )
        message = f"data of {self._source}"
        release = replace(release, message=message, steps=stored.pack(stored.from_plan(steps)), data=data)
        undo = by_release(clone.id, present_number(state, clone.id))
        return await self._submit(clone, release, latest.number, steps) | {"undo": undo}

    async def _copy_data(
        self, state: ClusterState, clone: Clone, original: Original, texts: list[str], services: list[Service]
    ) -> ReleaseData:
        """Return the restores that fill the volumes in the clone's specs `texts`."""
        found, notes = copies.pair(state, clone, map(specs.text_of, original.services), texts)
        if self._user is not None:
            access.check_data(state, self._user, found)
        wanted = await self._data.read(state, found, self._key)
        self._notes += (*notes, *self._data.notes)
        disks = await self._data.disks(state) if wanted else {}
        restores = placement.place(await self._control.read_state(), services, wanted, disks)
        kept = {copy.name: copy.kept_for for copy, _ in wanted if copy.kept_for}
        return ReleaseData(volumes=tuple(restores), image_volumes=kept)

    async def _submit(
        self, clone: Clone, release: Release, follows: int | None, steps: list[deploy.Step]
    ) -> render.Json:
        await self._context.submit(StartClone(clone=clone, release=release, follows=follows))
        state = await self._control.read_state()
        restores = release.data.volumes if release.data else ()
        return {
            "release": state.releases[release.id].number,
            "isolated": clone.is_isolated,
            "volumes": [
                {
                    "name": one.name,
                    "node": node_name(state, one.target),
                    "taken_at": render.timestamp(one.taken_at),
                    "size": one.total,
                }
                for one in restores
            ],
            "steps": [render_step(step) for step in steps],
            "notes": self._notes,
            "readers": access.readers(state, clone.id),
        }
