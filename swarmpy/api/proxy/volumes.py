"""`docker volume rm` and `docker volume prune`, which must not delete what `swarmpy volume rm` protects.

The cluster's volumes are those with a record or a mark. Without the cluster state, as on a worker, every
marked one is protected. Requests that concern none of them go to the Engine unchanged.
"""

import asyncio
import logging
from contextlib import suppress
from dataclasses import dataclass

from aiohttp import web
from msgspec.structs import replace

from swarmpy.api import filters, render
from swarmpy.api.context import ApiContext, api_version, parse_version, shielded
from swarmpy.api.engine_client import ENGINE_UNAVAILABLE
from swarmpy.api.errors import HttpError
from swarmpy.api.proxy.forward import forward_to_engine, to_response
from swarmpy.api.router import Route
from swarmpy.api.volumes.operations import check_deletion
from swarmpy.model.commands import ForgetVolume
from swarmpy.model.errors import ClusterError
from swarmpy.model.objects import Node
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.plan.volumes.mounts import tasks_using
from swarmpy.plan.volumes.waits import listed
from swarmpy.ports import EngineError, VolumeError, Volumes
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.kept_data import keep_volumes

logger = logging.getLogger(__name__)

STATE_TIMEOUT = 5.0
"""Seconds to wait for a quorum, after which the marks decide."""
ANONYMOUS_LABEL = "com.docker.volume.anonymous"
ONLY_ANONYMOUS_SINCE = (1, 42)
"""From this API version on, a prune takes named volumes only with the filter `all`."""
_BOOLEANS = dict.fromkeys(("1", "t", "T", "true", "True", "TRUE"), True)
_BOOLEANS |= dict.fromkeys(("0", "f", "F", "false", "False", "FALSE"), False)


@dataclass(frozen=True, slots=True)
class _Guard:
    """Decides on this node's volumes. `cluster` is the state and this node, if they could be read."""

    volumes: Volumes
    cluster: tuple[ClusterState, Node] | None

    def has_record(self, name: str) -> bool:
        return self.cluster is not None and self.cluster[0].volume_on(name, self.cluster[1].id) is not None

    def other_nodes(self, name: str) -> list[str]:
        """Return the names of the other nodes that the cluster knows to have the volume."""
        if self.cluster is None:
            return []
        state, own = self.cluster
        nodes = (state.nodes.get(item.node_id) for item in state.volumes_named(name))
        return [node.hostname for node in nodes if node is not None and node.id != own.id]

    async def is_known(self, volume: LocalVolume) -> bool:
        if self.cluster is not None and tasks_using(self.cluster[0], volume.name, self.cluster[1].id):
            return True
        return self.has_record(volume.name) or await self.volumes.read_mark(volume) is not None

    async def obstacle(self, volume: LocalVolume, *, force: bool = False) -> str:
        """Return why the volume must stay, or ""."""
        if not await self.is_known(volume):
            return ""
        if self.cluster is None:
            return (
                f"volume {volume.name} holds data of a service, and this node cannot tell whether that is "
                "still needed: remove it with 'swarmpy volume rm' on a manager"
            )
        with suppress(VolumeError):  # then it counts as having data
            volume = replace(volume, empty=volume.on_disk and await self.volumes.is_empty(volume))
        try:
            check_deletion(self.cluster[0], volume, self.cluster[1], force=force)
        except ClusterError as error:
            return error.message
        return ""


class VolumeProxy:
    """Handlers for the requests that delete volumes of the local Engine."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [Route("DELETE", "/volumes/{id}", self.remove), Route("POST", "/volumes/prune", self.prune)]

    async def remove(self, request: web.Request) -> web.Response:
        """DELETE /volumes/{id}."""
        if (guard := await self._guard()) is None:
            return await self._forward(request)
        name = request.match_info["id"]
        force = request.query.get("force", "").strip().lower() not in ("", "0", "no", "false", "none")
        for volume in await _find(guard.volumes, name):
            if obstacle := await guard.obstacle(volume, force=force):
                raise HttpError(409, obstacle)
            if force and guard.cluster is not None and guard.has_record(name):
                control = self._context.unfiltered_control()
                with suppress(
                    ClusterError
                ):  # the reply has no room for a warning, and `snapshot ls` shows it
                    await keep_volumes(control, control.open_stream, guard.cluster[1], (name,), "removed")
            return await shielded(self._delete(request, guard, name))
        response = await self._forward(request)
        if response.status == web.HTTPNotFound.status_code and (nodes := guard.other_nodes(name)):
            raise HttpError(  # clients match on the Engine's status and words
                404,
                f"get {name}: no such volume on this node; it is on {'node' if len(nodes) == 1 else 'nodes'} "
                f"{listed(nodes)}: remove it with 'swarmpy volume rm {name}'",
            )
        return response

    async def prune(self, request: web.Request) -> web.Response:
        """POST /volumes/prune. The Engine cannot leave volumes out by name, so they go one by one."""
        guard = await self._guard()
        found = await _find(guard.volumes) if guard is not None else []
        volumes = [item for item in found if item.driver == "local" and not item.options]
        if guard is None or not any([await guard.is_known(volume) for volume in volumes]):
            return await self._forward(request)
        deleted = []
        reclaimed = 0
        for volume in await self._selected(request, volumes):
            size = 0
            if volume.containers or await guard.obstacle(volume):
                continue
            with suppress(VolumeError):
                size = await guard.volumes.size(volume)
            if await shielded(self._prune(guard, volume.name)):
                deleted.append(volume.name)
                reclaimed += size
        return render.json_response({"VolumesDeleted": deleted, "SpaceReclaimed": reclaimed})

    async def _selected(self, request: web.Request, volumes: list[LocalVolume]) -> list[LocalVolume]:
        """Apply the request's filters as the Engine does."""
        wanted = filters.parse(request.query.get("filters", "")).restrict_to(("label", "label!", "all"))
        everything = wanted.get("all") or ("false",)
        if len(everything) > 1 or everything[0] not in _BOOLEANS:
            raise HttpError(400, "invalid filter 'all': use one value, true or false")
        newest = parse_version((await self._context.engine.versions())[0])
        takes_named = (
            _BOOLEANS[everything[0]] or min(api_version(request) or newest, newest) < ONLY_ANONYMOUS_SINCE
        )
        return [
            volume
            for volume in volumes
            if (takes_named or ANONYMOUS_LABEL in volume.labels)
            and _has_labels(volume, wanted.get("label"))
            and not ("label!" in wanted and _has_labels(volume, wanted.get("label!")))
        ]

    async def _guard(self) -> _Guard | None:
        """Return None if this node is in no cluster."""
        local = self._context.local
        volumes = self._context.volumes
        if volumes is None or (view := local.view()).state == "inactive":
            return None
        with suppress(ClusterError, TimeoutError):
            async with asyncio.timeout(STATE_TIMEOUT):
                state = await local.control.read_state() if local.control is not None else None
            if state is not None and (node := state.nodes.get(view.node_id)) is not None:
                return _Guard(volumes, (state, node))
        return _Guard(volumes, None)

    async def _forward(self, request: web.Request) -> web.Response:
        path = await self._context.engine_path(request)
        return to_response(await forward_to_engine(self._context, request, await request.read(), path))

    async def _delete(self, request: web.Request, guard: _Guard, name: str) -> web.Response:
        response = await self._forward(request)
        if response.status == web.HTTPNoContent.status_code:
            await self._forget(guard, name)
        return response

    async def _prune(self, guard: _Guard, name: str) -> bool:
        try:
            await guard.volumes.remove(name)
        except EngineError as error:  # as in the Engine's prune, the others are still tried
            logger.warning("cannot prune a volume: volume=%s error=%s", name, error)
            return False
        await self._forget(guard, name)
        return True

    async def _forget(self, guard: _Guard, name: str) -> None:
        """Remove the record, or the next task that mounts the volume would wait for it."""
        try:
            if guard.cluster is not None and guard.has_record(name):
                await self._context.submit(ForgetVolume(name=name, node_id=guard.cluster[1].id))
        except (ClusterError, HttpError) as error:
            logger.warning("cannot forget a deleted volume: volume=%s error=%s", name, error)


async def _find(volumes: Volumes, name: str = "") -> list[LocalVolume]:
    try:
        return await volumes.find(name)
    except EngineError as error:
        raise HttpError(503, ENGINE_UNAVAILABLE.format(reason=error)) from None


def _has_labels(volume: LocalVolume, labels: tuple[str, ...]) -> bool:
    """Return whether the volume matches every label filter.

    Unlike in Swarm's filters, `KEY=` asks for an empty value.
    """
    pairs = (label.partition("=") for label in labels)
    return all(
        key in volume.labels and (not sign or volume.labels[key] == value) for key, sign, value in pairs
    )
