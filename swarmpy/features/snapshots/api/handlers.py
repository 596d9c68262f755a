"""`/swarmpy/v1/snapshots`: the settings, and requests to take, list and verify snapshots."""

from collections.abc import Callable

from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.audit import audit
from swarmpy.api.context import ApiContext, restricted_user
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.router import Route, Target
from swarmpy.features.snapshots.port.restic import IncompleteListingError, Restic, ResticError
from swarmpy.model.commands import StartSnapshot
from swarmpy.model.objects import Snapshot, SnapshotScope
from swarmpy.model.snapshots import ResticSnapshot, erased_ids, host_of
from swarmpy.plan.access.roles import DEPLOY
from swarmpy.plan.admission.cluster import require_cluster
from swarmpy.plan.releases.history import service_names
from swarmpy.plan.volumes.saved import data_of, repositories
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.features.snapshots.api import render as snapshots
lazy from swarmpy.features.snapshots.api import settings
lazy from swarmpy.features.snapshots.plan.admission import NOT_CONFIGURED
lazy from swarmpy.features.snapshots.plan.owners import Access
lazy from swarmpy.features.snapshots.plan.retention import erasure
lazy from swarmpy.features.snapshots.streams.volume_repositories import VolumeRepositories


class SnapshotsApi:
    """Handlers for /swarmpy/v1/snapshots.

    Their modules are imported lazily, because most nodes never serve such a request.
    """

    def __init__(self, context: ApiContext, restic: Callable[[], Restic]) -> None:
        self._context = context
        self._restic = restic

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/swarmpy/v1/snapshots", self.list_snapshots, DEPLOY),
            Route(
                "GET",
                "/swarmpy/v1/stacks/{name}/snapshots",
                self.list_snapshots,
                DEPLOY,
                Target.STACK_OR_PREVIEW,
            ),
            Route("POST", "/swarmpy/v1/snapshots", self.create, DEPLOY, audit="snapshot requested"),
            Route("GET", "/swarmpy/v1/snapshots/{id}", self.inspect, DEPLOY),
            Route("DELETE", "/swarmpy/v1/volumes/{id}/snapshots", self.erase, audit="snapshots erased"),
            Route("GET", "/swarmpy/v1/snapshot-settings", self.settings),
            Route("POST", "/swarmpy/v1/snapshot-settings", self.configure),
            Route("DELETE", "/swarmpy/v1/snapshot-settings", self.disable),
            Route("POST", "/swarmpy/v1/snapshot-password", self.password, audit="snapshot password read"),
        ]

    async def settings(self, _request: web.Request) -> web.Response:
        """Return the settings without credentials, or null."""
        return render.json_response({"settings": await self._settings()})

    async def configure(self, request: web.Request) -> web.Response:
        """Change the settings that the body contains."""
        update = body.convert(settings.Update, await body.read_required_object(request))
        with plain_errors():
            result = await settings.configure(
                self._context, self._restic(), update, self._context.request_id(request)
            )
        return render.json_response(result | {"settings": await self._settings()})

    async def disable(self, request: web.Request) -> web.Response:
        """Remove the settings. The repository is left as it is."""
        with plain_errors():
            return render.json_response(
                await settings.disable(self._context, self._context.request_id(request))
            )

    async def password(self, request: web.Request) -> web.Response:
        """Return the password of the built-in repository."""
        with plain_errors():
            password = await settings.password(self._context)
        await audit(request)
        return render.json_response({"password": password})

    async def create(self, request: web.Request) -> web.Response:
        """Start a snapshot, which ?stack= limits to one stack, or with ?verify=1 a verification."""
        verify = body.strict_flag(request, "verify")
        now = self._context.clock.now()
        with plain_errors():
            scope = (
                await self._scope(request.query["stack"]) if "stack" in request.query and not verify else None
            )
            snapshot = Snapshot(id=self._context.new_id(), verify=verify, requested_at=now, scope=scope)
            command = StartSnapshot(request_id=self._context.request_id(request), snapshot=snapshot)
            result = await self._context.submit(command)
        if scope is not None and not result.id:
            raise HttpError(
                409, f"stack {scope.stack} has no volume that snapshots hold: see 'swarmpy volume ls'"
            )
        await audit(request, id=result.id, verify=verify)
        return render.json_response({"id": result.id}, 202)

    async def erase(self, request: web.Request) -> web.Response:
        """Have the leader erase the snapshots of a removed volume. Returns at once."""
        name = request.match_info["id"]
        state = await self._context.control().read_state()
        with plain_errors():
            run = erasure(self._context.clock.now(), state, name, self._context.new_id())
            await self._context.submit(StartSnapshot(snapshot=run))
        await audit(request, volume=name)
        return render.json_response({"id": run.id}, 202)

    async def _scope(self, stack: str) -> SnapshotScope:
        state = await self._context.unfiltered_control().read_state()
        if not stack or not (services := service_names(await self._context.control().read_state(), stack)):
            raise HttpError(404, f"stack {stack!r} not found: see 'swarmpy stack ls'")
        user = restricted_user()
        volumes = tuple(data_of(state, services))
        return SnapshotScope(reason="request", stack=stack, volumes=volumes, user_id=user.id if user else "")

    async def inspect(self, request: web.Request) -> web.Response:
        """Return one of the recent snapshots or verifications."""
        key = request.match_info["id"]
        item = (await self._context.unfiltered_control().read_state()).snapshots.get(key)
        user = restricted_user()
        if item is None or (user is not None and (item.scope is None or item.scope.user_id != user.id)):
            raise HttpError(
                404, f"snapshot {key} not found: it is old, or the repository's settings were removed"
            )
        return render.json_response(snapshots.snapshot(item))

    async def list_snapshots(self, request: web.Request) -> web.Response:
        """List the snapshots in the repository and the recent attempts.

        `error` in the reply says why the repository could not be read.
        """
        state = await self._context.unfiltered_control().read_state()
        found: list[ResticSnapshot] = []
        problem = ""
        is_readable = True
        if state.cluster is None or not (repositories(state) or state.snapshots):
            raise HttpError(404, NOT_CONFIGURED)
        for repository in repositories(state):
            try:
                found += await self._restic().snapshots(repository, host_of(state.cluster.id))
            except IncompleteListingError as error:
                found += error.readable
                problem = str(error)
            except ResticError as error:
                problem = str(error)
                is_readable = False
        gone = erased_ids(found) | (set() if problem or not found else await self._lost(state, found))
        now = self._context.clock.now()
        stack = request.match_info.get("name", "")
        access = Access(state, restricted_user())
        reply = {
            "snapshots": snapshots.listing(
                state, found if found or is_readable else None, access, stack, gone
            ),
            "volumes": list(snapshots.volumes(now, state, access).values()),
            "settings": await self._settings(),
            "error": problem,
        }
        return render.json_response(snapshots.for_deployer(reply) if access.user else reply)

    async def _lost(self, state: ClusterState, found: list[ResticSnapshot]) -> set[str]:
        """Return the short IDs of the listed restic snapshots that no node of the built-in repository has."""
        (repository, *others), cluster_id = repositories(state), require_cluster(state).id
        if others or not repository.is_built_in:
            return set()
        try:
            volumes = await VolumeRepositories.find(self._restic(), repository, cluster_id)
        except ResticError:  # their nodes may be about to return
            return set()
        present = {item.short_id for item in (*found, *volumes.snapshots())}
        return {key for item in found for key in item.values("uses")} - present

    async def _settings(self) -> render.Json | None:
        state = await self._context.unfiltered_control().read_state()
        settings = state.cluster.snapshots if state.cluster else None
        return snapshots.settings(self._context.clock.now(), state, settings) if settings else None
