"""`/swarmpy/v1/stacks/{name}/take-over` and `/hand-back`. They are for admins only.

A take-over has routes of its own, and no field, because an older daemon would ignore that and deploy.
"""

from collections.abc import Callable, Collection

import msgspec
from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.audit import UNAUDITED
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.host_ports import state_without
from swarmpy.api.router import Route
from swarmpy.features.images.port import BlobStore
from swarmpy.features.snapshots.port.restic import Restic
from swarmpy.features.stacks.api.handlers import StacksApi
from swarmpy.features.stacks.plan.deploy import StackError
from swarmpy.features.stacks.plan.predecessor import Predecessor, project_nodes
from swarmpy.features.takeover.plan import phases
from swarmpy.features.takeover.streams import check_containers, check_data, find_project
from swarmpy.model.commands import HandBack
from swarmpy.model.errors import ClusterError
from swarmpy.model.ids import SHORT_ID_LENGTH
from swarmpy.model.objects import Takeover
from swarmpy.model.specs import SECOND
from swarmpy.plan.lookup.stacks import is_followed
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.plan.volumes.saved import restore_command
from swarmpy.state.cluster_state import ClusterState

_PATH = "/swarmpy/v1/stacks/{name}"


class _HandBackBody(msgspec.Struct, frozen=True, rename="pascal", forbid_unknown_fields=True):
    data: bool = False


class TakeoverApi(StacksApi):
    """Deploys a new stack in the place of a Compose project, and gives that its place again."""

    def __init__(self, context: ApiContext, blobs: BlobStore | None, restic: Callable[[], Restic]) -> None:
        super().__init__(context, blobs)
        self._restic = restic

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("POST", f"{_PATH}/take-over/check", self.check, audit=UNAUDITED),
            Route("POST", f"{_PATH}/take-over/deploy", self.deploy, audit="stack take-over started"),
            Route("GET", f"{_PATH}/take-over", self.inspect),
            Route("POST", f"{_PATH}/hand-back", self.hand_back),
        ]

    async def _predecessor(self, name: str, files: Collection[str], builds: Collection[str]) -> Predecessor:
        """Return the project, after the same wait for a node's first report of it. Raises StackError."""
        control = self._context.control()
        state = await state_without(control, lambda found: not project_nodes(found, name))
        try:
            return await find_project(control.open_stream, state, name, files, builds)
        except ClusterError as error:
            raise StackError("stack", name, error) from None

    async def inspect(self, request: web.Request) -> web.Response:
        """Return how far the stack's take-over is."""
        state = await self._context.control().read_state()
        takeover = state.takeovers.get(request.match_info["name"])
        if takeover is None:
            raise HttpError(404, "the stack has taken over no project in the last week")
        return render.json_response(_summary(state, takeover))

    async def hand_back(self, request: web.Request) -> web.Response:
        """Remove the stack, and have the leader start the old containers."""
        params = body.convert(_HandBackBody, await body.read_object(request))
        control = self._context.control()
        state = await control.read_state()
        with plain_errors():
            takeover = phases.find(state, request.match_info["name"])
            if takeover.can_be_handed_back:
                await check_containers(control.open_stream, state, takeover, with_data=params.data)
                if params.data and takeover.snapshot and not takeover.lacks:
                    await check_data(self._restic(), state, takeover)
            await self._context.submit(HandBack(stack=takeover.id, with_data=params.data))
        return await self.inspect(request)


def _summary(state: ClusterState, takeover: Takeover) -> render.Json:
    release = state.releases.get(takeover.release_id)
    is_measured = 0 < takeover.stopped_at <= takeover.served_at
    replaced = [(name, takeover.node_id) for name in takeover.data if takeover.replaced]
    return {
        "phase": takeover.phase,
        "error": takeover.error,
        "release": release.number if release else None,
        "node": node_name(state, takeover.node_id),
        "directory": takeover.project.directory,
        "is_followed": is_followed(state, takeover.id),
        "has_stopped": bool(takeover.stopped_at),
        "downtime": (takeover.served_at - takeover.stopped_at) / SECOND if is_measured else None,
        "snapshot": takeover.snapshot[:SHORT_ID_LENGTH],
        "lacks": takeover.lacks,
        "reason": takeover.reason,
        "restores_data": takeover.restores_data,
        "replaced": takeover.replaced[:SHORT_ID_LENGTH],
        "restore_commands": [
            restore_command(state, key, takeover.replaced, overwrite=True) for key in replaced
        ],
        "down": takeover.down,
        "expires_at": render.timestamp(takeover.since + phases.LIFETIME) if takeover.has_ended else None,
        "containers": [{"name": one.name, "files": one.files} for one in takeover.project.containers],
    }
