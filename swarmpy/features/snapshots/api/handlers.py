"""`/swarmpy/v1/snapshots`: the settings, and requests to take, list and verify snapshots."""

from __future__ import annotations

from collections.abc import Callable

from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.audit import audit
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.router import Route
from swarmpy.features.snapshots.port.restic import IncompleteListingError, Restic, ResticError
from swarmpy.model.commands import StartSnapshot
from swarmpy.model.objects import Snapshot


class SnapshotsApi:
    """Handlers for /swarmpy/v1/snapshots. Each imports what it needs, because most nodes never serve one."""

    def __init__(self, context: ApiContext, restic: Callable[[], Restic]) -> None:
        self._context = context
        self._restic = restic

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/swarmpy/v1/snapshots", self.list_snapshots),
            Route("POST", "/swarmpy/v1/snapshots", self.create, audit="snapshot requested"),
            Route("GET", "/swarmpy/v1/snapshots/{id}", self.inspect),
            Route("GET", "/swarmpy/v1/snapshot-settings", self.settings),
            Route("POST", "/swarmpy/v1/snapshot-settings", self.configure),
            Route("DELETE", "/swarmpy/v1/snapshot-settings", self.disable),
        ]

    async def settings(self, _request: web.Request) -> web.Response:
        """Return the settings without credentials, or null."""
        return render.json_response({"settings": await self._settings()})

    async def configure(self, request: web.Request) -> web.Response:
        """Change the settings that the body contains."""
        from swarmpy.features.snapshots.api import settings

        update = body.convert(settings.Update, await body.read_required_object(request))
        with plain_errors():
            result = await settings.configure(
                self._context, self._restic(), update, self._context.request_id(request)
            )
        return render.json_response(result | {"settings": await self._settings()})

    async def disable(self, request: web.Request) -> web.Response:
        """Remove the settings. The repository is left as it is."""
        from swarmpy.features.snapshots.api import settings

        with plain_errors():
            return render.json_response(
                await settings.disable(self._context, self._context.request_id(request))
            )

    async def create(self, request: web.Request) -> web.Response:
        """Have the leader take a snapshot or, with ?verify=1, verify the repository. Returns at once."""
        verify = body.strict_flag(request, "verify")
        now = self._context.clock.now()
        snapshot = Snapshot(id=self._context.new_id(), verify=verify, requested_at=now)
        with plain_errors():
            command = StartSnapshot(request_id=self._context.request_id(request), snapshot=snapshot)
            result = await self._context.submit(command)
        await audit(request, id=result.id, verify=verify)
        return render.json_response({"id": result.id}, 202)

    async def inspect(self, request: web.Request) -> web.Response:
        """Return one of the recent snapshots or verifications."""
        from swarmpy.features.snapshots.api import render as snapshots

        key = request.match_info["id"]
        if (item := (await self._context.control().read_state()).snapshots.get(key)) is None:
            raise HttpError(
                404, f"snapshot {key} not found: it is old, or the repository's settings were removed"
            )
        return render.json_response(snapshots.snapshot(item))

    async def list_snapshots(self, _request: web.Request) -> web.Response:
        """List the snapshots in the repository and the recent attempts. `error` says if it is unreachable."""
        from swarmpy.features.snapshots.api import render as snapshots
        from swarmpy.features.snapshots.plan.admission import NOT_CONFIGURED
        from swarmpy.features.snapshots.streams.repository import manifests
        from swarmpy.model.snapshots import host_of

        state = await self._context.control().read_state()
        found = None
        problem = ""
        if state.cluster is None or (settings := state.cluster.snapshots) is None:
            raise HttpError(404, NOT_CONFIGURED)
        try:
            found = manifests(await self._restic().snapshots(settings.repository, host_of(state.cluster.id)))
        except IncompleteListingError as error:
            found = manifests(error.readable)
            problem = str(error)
        except ResticError as error:
            problem = str(error)
        now = self._context.clock.now()
        return render.json_response(
            {
                "snapshots": snapshots.listing(state, found),
                "volumes": list(snapshots.volumes(now, state).values()),
                "settings": snapshots.settings(now, state, settings),
                "error": problem,
            }
        )

    async def _settings(self) -> render.Json | None:
        from swarmpy.features.snapshots.api import render as snapshots

        state = await self._context.control().read_state()
        settings = state.cluster.snapshots if state.cluster else None
        return snapshots.settings(self._context.clock.now(), state, settings) if settings else None
