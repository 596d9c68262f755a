"""The routes that look a snapshot up, and return a stack or one service to it."""

from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Annotated

from aiohttp import web
from msgspec import Meta
from msgspec.structs import replace

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.audit import audit, skip_default_line
from swarmpy.api.context import ApiContext, restricted_user
from swarmpy.api.errors import plain_errors
from swarmpy.api.lookup import service as find_service
from swarmpy.api.resources.volumes import EVENTS, Output
from swarmpy.api.router import Route, Target
from swarmpy.features.stacks.api import releases
from swarmpy.features.stacks.api.handlers import error_response, steps_response
from swarmpy.features.stacks.plan.deploy import StackError, Step
from swarmpy.features.stacks.plan.releases import coverage, rollback, undo, variables
from swarmpy.features.stacks.plan.releases import steps as stored
from swarmpy.model.commands import CancelRelease, StartRelease
from swarmpy.model.errors import FailedPrecondition, NotFound, Unavailable
from swarmpy.model.ids import SHORT_ID_LENGTH
from swarmpy.model.objects import Node, Release, Service, Snapshot, VolumeRestore
from swarmpy.model.snapshots import ResticSnapshot, is_path
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.bind_sources import INSPECT, Request
from swarmpy.plan.access.admission import admit_step
from swarmpy.plan.access.commands import check_rolled_back
from swarmpy.plan.access.roles import DEPLOY
from swarmpy.plan.admission.cluster import require_cluster
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.releases import history
from swarmpy.plan.volumes import checkpoints
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.plan.volumes.saved import Key, return_command, short_time
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import call_node
from swarmpy.streams.fan_out import ask_each
from swarmpy.streams.kept_data import way_back
lazy from swarmpy.features.data_rollback.plan import choice, lookup, phases, services
lazy from swarmpy.features.data_rollback.plan.choice import Choice
lazy from swarmpy.features.snapshots.api import render as snapshots
lazy from swarmpy.features.snapshots.api.moments import Finder
lazy from swarmpy.features.snapshots.api.volume_restores import own_listings
lazy from swarmpy.features.snapshots.plan.later_releases import changes_since
lazy from swarmpy.features.snapshots.plan.moments import Moment
lazy from swarmpy.features.snapshots.plan.owners import Access
lazy from swarmpy.features.snapshots.port.restic import Restic
lazy from swarmpy.migrations.undo_snapshots import ids_before

POLL_INTERVAL = 2.0
MAX_CHOICES = 12


class Body(releases.RollbackBody, frozen=True, rename="pascal"):
    """The body of a request. If it names `volumes`, only those volumes are restored."""

    volumes: tuple[str, ...] = ()
    no_snapshot: bool = False
    at: Annotated[int, Meta(ge=0, le=1 << 33)] | None = None
    span: Annotated[int, Meta(ge=1, le=1 << 33)] = 1
    snapshot: str = ""
    """`at`, `span` and `snapshot` choose the data by its time, like the parameters of a volume's restore."""


class DataRollbackApi:
    """Handles rollbacks with data, restores of services, and cancellations.

    A rollback's request ends once the leader has stored the release. The stack's history shows its progress.
    """

    def __init__(self, context: ApiContext, restic: Callable[[], Restic]) -> None:
        self._context = context
        self._restic = restic

    def routes(self) -> list[Route]:
        """Declare the routes."""
        path = "/swarmpy/v1/stacks/{name}/data-rollback"
        phrase = "checkpoint restore requested"
        return [
            Route("POST", path, self.roll_back, DEPLOY, Target.STACK, audit="data rollback started"),
            Route("POST", "/swarmpy/v1/services/{id}/restore", self.restore, DEPLOY, audit=phrase),
            Route(
                "POST",
                "/swarmpy/v1/stacks/{name}/cancel",
                self.cancel,
                DEPLOY,
                Target.STACK,
                audit="release cancelled",
            ),
        ]

    async def cancel(self, request: web.Request) -> web.Response:
        """Cancel the remaining steps of the stack's latest release.

        Reply with the release's number, or null.
        """
        stack = request.match_info["name"]
        release = history.latest(await self._context.control().read_state(), stack)
        if release is None or not release.steps:
            skip_default_line()
            return render.json_response({"release": None})
        with plain_errors():
            result = await self._context.submit(CancelRelease(stack=stack))
        await audit(request, stack=stack, release=release.number)
        return render.json_response({"release": release.number if result.id else None})

    async def roll_back(self, request: web.Request) -> web.Response:
        """Start the release, unless ?plan=true, and return what it changes."""
        dry_run = body.strict_flag(request, "plan")
        params = body.convert(Body, await body.read_object(request))
        stack = request.match_info["name"]
        try:
            with plain_errors():
                steps, fields = await self.start(stack, params, dry_run=dry_run)
        except StackError as error:
            return error_response(error, [])
        if dry_run:
            skip_default_line()
        else:
            volumes = ",".join(one["name"] for one in fields["data"]["volumes"])
            await audit(request, stack=stack, release=fields["target"]["number"], volumes=volumes)
        return steps_response(steps, **fields)

    async def start(self, stack: str, params: Body, *, dry_run: bool) -> tuple[list[Step], render.Json]:
        """Return the steps and the other fields of the reply. Raises ClusterError or StackError."""
        state = await self._after_uploads(stack, params.snapshot)
        current = releases.latest(state, stack)
        target = None if params.to is None else rollback.choose_target(state, current, params.to)
        async with self._listing_doubts(state, stack):
            moment = await self._find(state, stack, params, target)
            checkouts = await self._checkouts(state, () if params.volumes else moment.entries)
            chosen = choice.choose_volumes(state, stack, moment, params.volumes, checkouts)
        self._check_access(state, stack, moment, chosen.restores)
        notes = list(moment.notes)
        if target is not None and (params.snapshot or params.at is not None):  # the user chose code and data
            notes += changes_since(state, history.service_names(state, stack), moment.taken_at)
        else:
            choice.check_code_fits(state, stack, moment, params.volumes)
        if target is None:
            state, target = choice.code_of(state, stack, moment)
        state, target, substitutes = choice.without_failures(state, target)
        key = self._context.new_id()
        admit = partial(admit_step, self._context.rules())
        restored = state.with_changes(phases.outdated_checkpoints(state.at, state, chosen.restores))
        steps = rollback.plan(
            state.at,
            restored,
            target,
            key,
            admit=admit,
            run_jobs=params.run_jobs,
            user=restricted_user(),
            returned=[one.name for one in chosen.restores],
        )
        steps = list(choice.with_stopped_jobs(state, target, moment.taken_at, steps))
        values = choice.saved_values(state, moment, target)
        if not dry_run:
            restored_data = choice.release_data(state, key, chosen, skips_snapshot=params.no_snapshot)
            release = replace(
                rollback.release_for(state, target, key, params.message),
                steps=stored.pack(stored.from_plan(steps)),
                data=replace(restored_data, values=values),
            )
            follows = current.number if params.current is None else params.current
            await self._context.submit(StartRelease(release=release, follows=follows))
        command = undo.by_release(stack, choice.present_number(state, stack), params.volumes)
        return steps, {
            "release": None if dry_run else current.number + 1,
            "target": releases.summary(state, target),
            "variables": variables.returned_by(state, target, values),
            "data": _render(state, chosen, [*notes, *substitutes])
            | {"undo": "" if params.no_snapshot else command},
        }

    async def restore(self, request: web.Request) -> web.StreamResponse:
        """Return a service to before its last new image, and stream the progress until its data is back."""
        output = Output(request, EVENTS)
        async with output.reporting():
            service = find_service(await self._context.control().read_state(), request.match_info["id"])
            before = await self._context.unfiltered_control().read_state()
            skips = body.strict_flag(request, "no-snapshot")
            key, chosen = await self.start_restore(service.id, self._context.request_id(request), skips)
            await audit(request, service=service.name)
            when = short_time(max(one.taken_at for one in chosen.restores))
            await output.emit({"message": f"Chose snapshot {chosen.snapshot[:SHORT_ID_LENGTH]} of {when}"})
            for name, reason in chosen.left.items():
                await output.emit({"warning": f"{name} stays as it is: {reason}"})
            await output.emit({"message": f"Stopping service {service.name} to put its data back"})
            for line in await self._outcome(key):
                await output.emit({"message": line})
            state = await self._context.unfiltered_control().read_state()
            for note in variables.service_notes(before, state, history.stack_of(service)):
                await output.emit({"warning": note})
        return output.response

    async def start_restore(self, service_id: str, request_id: str, skips: bool) -> tuple[str, Choice]:
        """Return the ID of the release that restores a service, and its data. Raises ClusterError."""
        state = await self._context.unfiltered_control().read_state()
        service = find_service(state, service_id)
        stack = history.stack_of(service)
        checkpoint = checkpoints.of_service(state, service.name)
        state = await self._after_uploads(stack, checkpoint.snapshot_id if checkpoint else "")
        service = find_service(state, service_id)
        if (found := services.from_checkpoint(state, service)) is None:
            async with self._listing_doubts(state, stack):
                found = await self._from_snapshot(state, service)
        elif found[0].left:
            with suppress(FailedPrecondition):
                found = await self._from_snapshot(state, service)
        chosen, spec = found
        update = services.update_to(state, service, spec)
        admit_step(self._context.rules(), state.at, state, update, restricted_user())
        key = self._context.new_id()
        restores = choice.release_data(state, key, chosen, skips_snapshot=skips)
        release = services.release_for(service, key, update, restores)
        result = await self._context.submit(StartRelease(request_id=request_id, release=release))
        return result.id, chosen

    async def _from_snapshot(self, state: ClusterState, service: Service) -> tuple[Choice, str]:
        """Return the service's data and spec from before the release of its image. Raises ClusterError."""
        now = max(state.at, self._context.clock.now())
        moment = await self._before(state, lookup.last_image(now, state, service))
        chosen, spec = services.from_snapshot(state, service, moment)
        self._check_access(state, history.stack_of(service), moment, chosen.restores)
        return chosen, spec

    async def _outcome(self, key: str) -> list[str]:
        """Wait until a service's data is back, and return how to undo that. Raises ClusterError."""
        control = self._context.unfiltered_control()
        state = await control.read_state()
        while (release := state.releases.get(key)) and release.data and release.awaits_data:
            if error := release.data.error:
                raise FailedPrecondition(f"the data is not back yet: {error}. The cluster keeps trying")
            state = await control.wait_changed(state.version, timeout=POLL_INTERVAL)
        if release is None or release.data is None or not release.has_replaced_data:
            raise FailedPrecondition(release.reason if release else "the service was removed")
        if not (kept := release.data.kept):
            return []
        if release.is_standalone:
            return way_back(state, kept[0].id, ((one.name, one.target) for one in kept))
        return [f"To return to the present: {return_command(release.stack, kept[0].id)}"]

    async def _find(self, state: ClusterState, stack: str, params: Body, target: Release | None) -> Moment:
        """Look up the snapshot that a request means. Raises ClusterError."""
        at = params.snapshot or (params.at or 0) * SECOND
        finder = Finder(self._restic(), state, at, params.span, restricted_user())
        if params.snapshot:
            return await finder.snapshots(stack, [params.snapshot])
        if params.at is not None:
            return await finder.stack(stack)
        if target is not None:
            return await self._before(state, lookup.after(state, target))
        now = max(state.at, self._context.clock.now())
        return await self._before(state, lookup.last_change(now, state, stack))

    async def _before(self, state: ClusterState, release: Release) -> Moment:
        """Return the snapshot that undoes a release. Raises ClusterError."""
        keys = [release.snapshot] if release.snapshot else []
        if release.snapshot is None:
            keys = ids_before(state, release, await self._listing(state))
        if keys:
            with suppress(NotFound):
                finder = Finder(self._restic(), state, None, user=restricted_user())
                return await finder.snapshots(release.stack, keys)
        raise lookup.InDoubtError(
            f"the snapshot before release {release.number} has expired, or was not taken"
        )

    async def _listing(self, state: ClusterState) -> list[ResticSnapshot]:
        listings = await own_listings(self._restic(), state, require_cluster(state).id)
        return [item for _, listing in listings for item in listing]

    @asynccontextmanager
    async def _listing_doubts(self, state: ClusterState, stack: str) -> AsyncIterator[None]:
        """If the block raises InDoubtError, raise FailedPrecondition with a list of the stack's snapshots."""
        try:
            yield
        except lookup.InDoubtError as doubt:
            if not stack:
                raise FailedPrecondition(f"{doubt.message}: see 'swarmpy snapshot ls'") from None
            found = await self._listing(state)
            items = snapshots.listing(state, found or None, Access(state, restricted_user()), stack)
            raise FailedPrecondition(
                f"{doubt.message}. Nothing was changed. {_choices(stack, items)}"
            ) from None

    def _check_access(
        self, state: ClusterState, stack: str, moment: Moment, restores: Sequence[VolumeRestore]
    ) -> None:
        if (user := restricted_user()) is not None:
            for restore in restores:
                check_rolled_back(state, user, stack, restore.name)
            Access(state, user).check([moment.manifest], (one for one in restores if not is_path(one.name)))

    async def _checkouts(self, state: ClusterState, keys: Iterable[Key]) -> set[Key]:
        """Ask the nodes which of the bind-mounted folders have a `.git`, and so are a project's checkout.

        The nodes are asked because Docker's CLI does not send the project's directory.
        """
        paths = {key: f"{path}/.git" for key in keys if (path := coverage.folder_of(state, key))}
        found = set[Key]()

        async def inspect(node: Node) -> str:
            request = Request(paths={path: True for key, path in paths.items() if key[1] == node.id})
            reply = await call_node(self._context.unfiltered_control().open_stream, node, INSPECT, request)
            filled = {path for path, one in reply.sources.items() if one.exists and not one.empty}
            found.update(key for key, path in paths.items() if key[1] == node.id and path in filled)
            return reply.problem

        nodes = (node for node in state.nodes if is_reachable(node) and any(node.id in key for key in paths))
        if problems := await ask_each(nodes, inspect):
            raise Unavailable(f"cannot inspect the stack's folders, so try again: {min(problems.values())}")
        return found

    async def _after_uploads(self, stack: str, key: str) -> ClusterState:
        """Return the state once the stack's snapshots, and the one with the ID `key`, are stored."""

        def is_awaited(run: Snapshot) -> bool:
            return bool(
                (stack and run.scope and run.scope.stack == stack) or (key and run.id.startswith(key))
            )

        control = self._context.unfiltered_control()
        state = await control.read_state()
        while any(is_awaited(run) and not run.ended for run in state.snapshots):
            state = await control.wait_changed(state.version, timeout=POLL_INTERVAL)
        return state


def _choices(stack: str, items: list[render.Json]) -> str:
    """Return the advice to choose a snapshot: a list of those from the last operations, and the newest."""
    whole = [item for item in items if item["returnable"]]
    shown = [item for item in whole if item["scope"]][-MAX_CHOICES:] + whole[-1:]
    lines = (
        f"\n  {item['id'][:SHORT_ID_LENGTH]}  {item['taken_at'][:19]}Z  with release {item['release']}, "
        f"{item['reason']}"
        for item in whole
        if item in shown
    )
    command = return_command(stack, "ID")
    return f"Run '{command}' with an ID from 'swarmpy snapshot ls --stack {stack}'{''.join(lines)}"


def _render(state: ClusterState, chosen: Choice, notes: list[str]) -> render.Json:
    return {
        "snapshot": chosen.snapshot,
        "volumes": [
            {
                "name": one.name,
                "node": node_name(state, one.target),
                "taken_at": render.timestamp(one.taken_at),
                "size": one.total,
            }
            for one in chosen.restores
        ],
        "left": chosen.left,
        "notes": notes,
    }
