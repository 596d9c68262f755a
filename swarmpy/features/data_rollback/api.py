"""`/swarmpy/v1/stacks/{name}/data-rollback`: returns a stack to an earlier release or time, with its data."""

import shlex
from collections.abc import Callable, Iterable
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
from swarmpy.api.router import Route, Target
from swarmpy.features.snapshots.plan.admission import NOT_CONFIGURED
from swarmpy.features.stacks.api import releases
from swarmpy.features.stacks.api.handlers import error_response, steps_response
from swarmpy.features.stacks.plan.deploy import StackError, Step
from swarmpy.features.stacks.plan.releases import rollback
from swarmpy.features.stacks.plan.releases import steps as stored
from swarmpy.model.commands import StartRelease
from swarmpy.model.errors import FailedPrecondition, Unavailable
from swarmpy.model.objects import Node, Release, ReleaseData
from swarmpy.model.snapshots import Manifest, erased_ids, host_of, is_path
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.bind_sources import INSPECT, Request
from swarmpy.plan.access.admission import admit_step
from swarmpy.plan.access.commands import check_rolled_back
from swarmpy.plan.access.roles import DEPLOY
from swarmpy.plan.admission.cluster import require_cluster
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.releases import coverage, data, local_copies
from swarmpy.plan.volumes.mounts import node_name, record_of
from swarmpy.plan.volumes.saved import Key, repositories
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import call_node
from swarmpy.streams.fan_out import ask_each
lazy from swarmpy.features.data_rollback.plan import choice
lazy from swarmpy.features.data_rollback.plan.choice import Choice, preceding
lazy from swarmpy.features.snapshots.api.moments import Finder
lazy from swarmpy.features.snapshots.api.volume_restores import restic_errors
lazy from swarmpy.features.snapshots.plan.owners import Access
lazy from swarmpy.features.snapshots.port.restic import Restic
lazy from swarmpy.features.snapshots.streams.repository import manifests, read_manifest, tolerant_listing

POLL_INTERVAL = 2.0


class Body(releases.RollbackBody, frozen=True, rename="pascal"):
    """A request. If it names volumes, only those go back."""

    volumes: tuple[str, ...] = ()
    no_snapshot: bool = False
    at: Annotated[int, Meta(ge=0, le=1 << 33)] | None = None
    span: Annotated[int, Meta(ge=1, le=1 << 33)] = 1
    snapshot: str = ""
    """These three choose the data by its time, as the parameters of a volume's restore do."""


class DataRollbackApi:
    """The request ends once the leader has the release, whose progress is in the stack's history."""

    def __init__(self, context: ApiContext, restic: Callable[[], Restic]) -> None:
        self._context = context
        self._restic = restic

    def routes(self) -> list[Route]:
        """Declare the route."""
        path = "/swarmpy/v1/stacks/{name}/data-rollback"
        return [Route("POST", path, self.roll_back, DEPLOY, Target.STACK, audit="data rollback started")]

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
        state = await self._after_uploads(stack)
        if require_cluster(state).snapshots is None and not params.no_snapshot:
            raise FailedPrecondition(f"the present data cannot be kept, because {NOT_CONFIGURED}")
        current = releases.latest(state, stack)
        if params.snapshot or params.at is not None:
            at = params.snapshot or (params.at or 0) * SECOND
            moment = await Finder(self._restic(), state, at, params.span, restricted_user()).stack(stack)
            target = choice.release_at(state, current, moment, params.to, params.volumes)
            manifests, source, times = [moment.manifest], choice.source_at(stack, moment), moment.notes
            is_of_its_time = params.to is None
        else:
            now = max(state.at, self._context.clock.now())
            target, following = choice.choose_releases(now, state, current, params.to, params.volumes)
            manifests = await self._manifests(state, following)
            source, times = choice.source_before(state, following, manifests), ()
            is_of_its_time = False
        state, target, notes = choice.without_failures(state, target)
        checkouts = await self._checkouts(state, () if params.volumes else source.entries)
        chosen = choice.choose_volumes(state, source, params.volumes, checkouts)
        if (user := restricted_user()) is not None:
            for restore in chosen.restores:
                check_rolled_back(state, user, stack, restore.name)
            Access(state, user).check(manifests, (one for one in chosen.restores if not is_path(one.name)))
        later = [] if is_of_its_time else _later_changes(state, chosen)
        key = self._context.new_id()
        admit = partial(admit_step, self._context.rules())
        restored = choice.without_checkpoints(state, chosen)
        steps = rollback.plan(
            state.at, restored, target, key, admit=admit, run_jobs=params.run_jobs, user=user
        )
        steps = list(choice.with_stopped_jobs(state, target, steps))
        if not dry_run:
            restores = tuple(replace(one, id=key) for one in chosen.restores)
            release = replace(
                rollback.release_for(state, target, key, params.message),
                steps=stored.pack(stored.from_plan(steps)),
                data=ReleaseData(volumes=restores, skips_snapshot=params.no_snapshot),
            )
            follows = current.number if params.current is None else params.current
            await self._context.submit(StartRelease(release=release, follows=follows))
        present = choice.present_number(state, stack)
        undo = f"swarmpy stack rollback --data --to {present} {shlex.join((stack, *params.volumes))}"
        return steps, {
            "release": None if dry_run else current.number + 1,
            "target": releases.summary(state, target),
            "data": _render(state, chosen, [*times, *notes, *later])
            | {"undo": "" if params.no_snapshot else undo},
        }

    async def _checkouts(self, state: ClusterState, keys: Iterable[Key]) -> set[Key]:
        """Return the folders with a `.git`. Docker's CLI does not say where a project is."""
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

    async def _after_uploads(self, stack: str) -> ClusterState:
        """Return the state once the stack's snapshots are stored. A release does not wait for that."""
        control = self._context.unfiltered_control()
        state = await control.read_state()
        while any(run.scope and run.scope.stack == stack and not run.ended for run in state.snapshots):
            state = await control.wait_changed(state.version, timeout=POLL_INTERVAL)
        return state

    async def _manifests(self, state: ClusterState, following: Release) -> list[Manifest]:
        """Return what the repository has from before the release, and then what only the nodes have."""
        runs = choice.preceding_runs(state, following)
        local = [local_copies.manifest_of(state, run) for run in runs if run.local_keys]
        if local and not any(run.restic_id for run in runs):
            return local
        restic = self._restic()
        found = []
        with restic_errors():
            for repository in repositories(state):
                listing = await tolerant_listing(restic, repository, host_of(require_cluster(state).id))
                for item in preceding(manifests(listing), following):
                    manifest = await read_manifest(restic, repository, item.id, state)
                    found.append(manifest.without(erased_ids(listing)))
                if found:
                    return [*found, *local]
        raise FailedPrecondition(
            f"there is no snapshot from just before release {following.number}: it has expired, or was not "
            f"taken. Choose another in 'swarmpy snapshot ls --stack {following.stack}', and name it with --at"
        )


def _later_changes(state: ClusterState, chosen: Choice) -> list[str]:
    records = (record_of(state, one.name, one.target) for one in chosen.restores)
    services = {user.service for record in records if record for user in record.users}
    return list(data.changes_since(state, services, min(one.taken_at for one in chosen.restores)))


def _render(state: ClusterState, chosen: Choice, notes: list[str]) -> render.Json:
    return {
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
