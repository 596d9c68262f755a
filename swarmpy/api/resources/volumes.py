"""`/swarmpy/v1/volumes`: the node-local volumes of all nodes. Docker's `/volumes` is the local Engine's."""

import asyncio
import re
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from itertools import chain
from typing import Any

import msgspec
from aiohttp import web

from swarmpy.api import lookup, render
from swarmpy.api.audit import audit
from swarmpy.api.context import ApiContext, restricted_user
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.request import strict_flag
from swarmpy.api.router import Route, Target
from swarmpy.api.volumes import catalog, replicated
from swarmpy.api.volumes.moves import Emit, VolumeMoves
from swarmpy.api.volumes.operations import VolumeOperations
from swarmpy.model.commands import CancelMove, ForgetVolume
from swarmpy.model.errors import ClusterError, NotFound
from swarmpy.model.objects import Node, Volume
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.volumes import ImportParams, LocalVolume
from swarmpy.plan.access.roles import DEPLOY, READ
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volume_lifecycle.notes import describe_move
from swarmpy.plan.volumes import replicas
from swarmpy.plan.volumes.mounts import is_moving, node_name, stopping_users, tasks_using
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.kept_data import Kept
lazy from swarmpy.plan.access.view import Visibility

TAR = "application/x-tar"
EVENTS = "application/x-ndjson"
MULTIPLEXED = "application/vnd.docker.multiplexed-stream"
_ARCHIVE_FRAME = 1
_EVENT_FRAME = 2
_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{1,254}")
REMOVED = "volume removed"
FORGOTTEN = "volume forgotten"
"""The audit log's phrases for a removal, and for a removal that drops only the volume's record."""

STOP_MARGIN = 30.0
"""Seconds for which a removal waits for a stopping task, beyond its grace period."""


class Output:
    """A streamed response with an archive, events or both. The HTTP status is sent with the first write."""

    def __init__(self, request: web.Request, content_type: str) -> None:
        self._request = request
        self._content_type = content_type
        self.response = web.StreamResponse(headers={"Content-Type": content_type})

    async def write(self, data: bytes, frame: int = _ARCHIVE_FRAME) -> None:
        """Send a part of the archive."""
        await self.response.prepare(self._request)
        header = struct.pack(">BxxxI", frame, len(data)) if self._content_type == MULTIPLEXED else b""
        await self.response.write(header + data)

    async def emit(self, event: dict[str, Any]) -> None:
        """Send an event, unless the response is a bare archive."""
        if self._content_type != TAR:
            await self.write(msgspec.json.encode(event) + b"\n", _EVENT_FRAME)

    @asynccontextmanager
    async def reporting(self) -> AsyncIterator[None]:
        """Send the block's outcome to the client, as a `done` or an `error` event.

        An error before the response has begun is raised instead. A bare tar archive cannot carry an error
        event, so its connection is aborted.
        """
        with plain_errors():
            try:
                yield
            except ClusterError as error:
                if not self.response.prepared:
                    raise
                await self.emit({"error": error.message})
                if self._content_type == TAR and self._request.transport is not None:
                    self._request.transport.abort()
            else:
                await self.emit({"done": True})


class VolumesApi:
    """Handlers for /swarmpy/v1/volumes."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/swarmpy/v1/volumes", self.list_volumes, READ),
            Route(
                "DELETE",
                "/swarmpy/v1/volumes/{id}",
                self.remove,
                DEPLOY,
                Target.VOLUME,
                audit=(REMOVED, FORGOTTEN),
            ),
            Route(
                "POST",
                "/swarmpy/v1/volumes/{id}/move",
                self.move,
                DEPLOY,
                Target.VOLUME,
                audit="volume move started",
            ),
            Route(
                "DELETE",
                "/swarmpy/v1/volumes/{id}/move",
                self.cancel_move,
                DEPLOY,
                Target.VOLUME,
                audit="volume move cancelled",
            ),
            Route(
                "POST",
                "/swarmpy/v1/volumes/{id}/use",
                self.use,
                DEPLOY,
                Target.VOLUME,
                audit="volume copy chosen",
            ),
            Route(
                "POST",
                "/swarmpy/v1/volumes/{id}/export",
                self.export,
                DEPLOY,
                Target.VOLUME,
                audit="volume export started",
            ),
            Route(
                "POST",
                "/swarmpy/v1/volumes/{id}/import",
                self.import_,
                DEPLOY,
                Target.VOLUME,
                audit="volume import started",
            ),
            Route("POST", "/swarmpy/v1/nodes/{id}/move-volumes", self.move_all, audit="volume moves started"),
        ]

    async def list_volumes(self, request: web.Request) -> web.Response:
        """List the volumes, optionally only ?name= or those on ?node=. ?size=1 measures them."""
        control = self._context.control()
        sizes = strict_flag(request, "size")
        state = await control.read_state()
        reference = request.query.get("node")
        nodes = [lookup.node(state, reference)] if reference else list(state.nodes)
        name = request.query.get("name", "")
        listing = await catalog.list_nodes(control, nodes, name, sizes=sizes)
        replicated.add_copies(state, listing, nodes, name)
        if (user := restricted_user()) is not None and user.stacks:
            seen = Visibility(await self._context.unfiltered_control().read_state(), user)
            listing.copies = [copy for copy in listing.copies if seen.sees_volume(copy.volume.name)]
        volumes = [_render(state, copy) for copy in listing.copies]
        unreachable: list[render.Json] = [
            _node(node) | {"error": error, "volumes": _out_of_reach(state, listing, node, name)}
            for node, error in listing.unreachable
        ]
        whole = await self._context.unfiltered_control().read_state()
        for field in self._context.rules().volume_fields:
            values = field.values(self._context.clock.now(), whole, user)
            for item in chain(volumes, *(node["volumes"] for node in unreachable)):
                item[field.name] = values.get((item["name"], item["node"]["id"]))
            for item, (node, _) in zip(unreachable, listing.unreachable, strict=True):
                item[field.plural] = [
                    value for key, value in values.items() if key[1] == node.id and state.volume_on(*key)
                ]
        return render.json_response({"volumes": volumes, "unreachable": unreachable})

    async def remove(self, request: web.Request) -> web.Response:
        """Remove a volume. ?force=1 also removes the only copy of data, or forgets one on a lost node."""
        name = request.match_info["id"]
        reference = request.query.get("node", "")
        with plain_errors():
            force = strict_flag(request, "force")
            state = await self._after_stops(name)
            kept = Kept()
            if removal := replicated.removal(state, name, reference, force=force):
                if (
                    force
                    and not reference
                    and _wants_snapshot(request)
                    and (node := _idle_primary(state, name))
                ):
                    kept = await self._operations().keep_removed(name, node)
                await self._context.submit(removal)
                await audit(request, REMOVED, volume=name, node=reference, force=force)
            elif force and (lost := _record_on_lost_node(state, name, reference)):
                await self._context.submit(ForgetVolume(name=name, node_id=lost.node_id))
                await audit(request, FORGOTTEN, volume=name, node=lost.node_name)
            else:
                node = await self._locate(request, skip_old=False)
                kept = await self._operations().remove(
                    name, node, force=force, snapshot=_wants_snapshot(request)
                )
                await audit(request, REMOVED, volume=name, node=node.hostname, force=force)
        return render.json_response(_remarks(kept)) if kept.notes or kept.warnings else web.Response()

    async def _after_stops(self, name: str) -> ClusterState:
        """Return the cluster state once the volume's stopping tasks have ended.

        The wait ends at the latest after their longest grace period plus `STOP_MARGIN`.
        """
        control = self._context.control()
        state = await control.read_state()
        graces = (task.view.container.stop_time for task in stopping_users(state, name))
        with suppress(TimeoutError):
            async with asyncio.timeout(max(graces, default=0) / SECOND + STOP_MARGIN):
                while stopping_users(state, name):
                    state = await control.wait_changed(state.version, timeout=STOP_MARGIN)
        return state

    async def move(self, request: web.Request) -> web.StreamResponse:
        """Move a volume to the node ?to=, and stream the progress."""
        output = Output(request, EVENTS)
        overwrite = strict_flag(request, "overwrite")
        if not request.query.get("to"):
            raise HttpError(400, "missing parameter to: specify the target node")
        async with output.reporting():
            target = lookup.node(await self._context.control().read_state(), request.query["to"])
            source = await self._locate(request)
            operations = self._moves(output.emit)
            name = request.match_info["id"]
            await audit(request, volume=name, node=source.hostname, to=target.hostname)
            await operations.move(
                name, source, target, overwrite=overwrite, snapshot=_wants_snapshot(request)
            )
        return output.response

    async def cancel_move(self, request: web.Request) -> web.Response:
        """Cancel the requested move of a volume, on any node or the one in ?node=."""
        name = request.match_info["id"]
        reference = request.query.get("node", "")
        with plain_errors():
            node_id = (await self._locate(request)).id if reference else ""
            await self._context.submit(CancelMove(name=name, node_id=node_id))
            await audit(request, volume=name)
        return web.Response()

    async def use(self, request: web.Request) -> web.Response:
        """Make the copy on the node ?node= the one that tasks use."""
        if not request.query.get("node"):
            raise HttpError(400, "missing parameter node: specify the node that has the copy")
        with plain_errors():
            name = request.match_info["id"]
            node = await self._locate(request)
            await self._operations().use(name, node)
            await audit(request, volume=name, node=node.hostname)
        return web.Response()

    async def move_all(self, request: web.Request) -> web.StreamResponse:
        """Move the volumes of a node's replicated services to other nodes, and stream the progress."""
        output = Output(request, EVENTS)
        async with output.reporting():
            node = lookup.node(await self._context.control().read_state(), request.match_info["id"])
            await audit(request, node=node.hostname)
            await self._moves(output.emit).move_all(node)
        return output.response

    async def export(self, request: web.Request) -> web.StreamResponse:
        """Stream a volume as a tar archive, multiplexed with progress if the client accepts that."""
        output = Output(request, MULTIPLEXED if MULTIPLEXED in request.headers.get("Accept", "") else TAR)
        name = request.match_info["id"]
        stop = strict_flag(request, "stop")
        room = natural_number(request, "free")
        async with output.reporting():
            node = await self._locate(request)
            await audit(request, volume=name, node=node.hostname)
            await self._operations(output.emit).export(name, node, output.write, stop=stop, room=room)
        return output.response

    async def import_(self, request: web.Request) -> web.Response:
        """Create or replace a volume from the tar archive in the body, whose uncompressed size is ?size=."""
        name = request.match_info["id"]
        stop = strict_flag(request, "stop")
        size = natural_number(request, "size") or request.content_length or 0
        params = ImportParams(name=name, overwrite=strict_flag(request, "overwrite"), size=size)
        check_name(name)
        with plain_errors():
            node = await self._import_target(request)
            await audit(request, volume=name, node=node.hostname)
            archive = request.content.iter_any()
            kept = await self._operations().import_(
                params, node, archive, stop=stop, snapshot=_wants_snapshot(request)
            )
        return render.json_response({"name": name, "node": _node(node)} | _remarks(kept))

    async def _import_target(self, request: web.Request) -> Node:
        """Return the requested node, or else the node that has the volume, or else this node."""
        try:
            return await self._locate(request)
        except NotFound:
            if request.query.get("node"):
                raise
        node = lookup.node(await self._context.control().read_state(), self._context.local.view().node_id)
        if node.view.availability not in ("", "active"):
            raise HttpError(400, f"node {node.hostname} accepts no tasks: choose the target with --node")
        return node

    async def _locate(self, request: web.Request, *, skip_old: bool = True) -> Node:
        control = self._context.control()
        name = request.match_info["id"]
        state = await control.read_state()
        reference = request.query.get("node", "")
        return await catalog.locate(control, state, name, reference, skip_old=skip_old)

    def _moves(self, emit: Emit) -> VolumeMoves:
        return VolumeMoves(self._context.control(), self._context.new_id, emit)

    def _operations(self, emit: Emit | None = None) -> VolumeOperations:
        control = self._context.unfiltered_control()  # its checks must see every task that uses the volume
        return VolumeOperations(control, self._context.new_id, emit or _discard)


def _wants_snapshot(request: web.Request) -> bool:
    return not strict_flag(request, "no-snapshot")


def _remarks(kept: Kept) -> render.Json:
    return {key: lines for key, lines in (("notes", kept.notes), ("warnings", kept.warnings)) if lines}


def _idle_primary(state: ClusterState, name: str) -> Node | None:
    """Return the node from which a replicated volume can be read, unless a task uses it."""
    volume = replicas.active(state, name)
    node = state.nodes.get(volume.node_id) if volume else None
    return node if node and is_reachable(node) and not tasks_using(state, name, node.id) else None


async def _discard(_event: dict[str, Any]) -> None:
    """Drop an event of an operation whose response is not streamed."""


def check_name(name: str) -> None:
    """Raise HttpError unless the Engine accepts `name` for a volume."""
    if not _NAME.fullmatch(name):
        raise HttpError(
            400, f"invalid volume name {name!r}: use 2 to 255 characters of [a-zA-Z0-9][a-zA-Z0-9_.-]"
        )


def natural_number(request: web.Request, name: str, meaning: str = "a number of bytes") -> int | None:
    """Return a query parameter as a number, or None if it is absent. Raises HttpError."""
    if (text := request.query.get(name)) is not None and not re.fullmatch(r"[0-9]{1,18}", text):
        raise HttpError(400, f"invalid parameter {name}: specify {meaning}")
    return None if text is None else int(text)


def _record_on_lost_node(state: ClusterState, name: str, reference: str) -> Volume | None:
    """Return the record that the request refers to, if its node is down or was removed."""
    records = [item for item in state.volumes_named(name) if reference in ("", item.node_id, item.node_name)]
    lost = [item for item in records if not is_reachable(state.nodes.get(item.node_id))]
    return lost[0] if lost and (reference or len(records) == 1) else None


def _node(node: Node) -> render.Json:
    return {"id": node.id, "name": node.hostname}


def _status(copy: catalog.Copy, record: Volume | None) -> str:
    if record is not None and record.hold is not None:
        return "held"
    if any(container.running for container in copy.volume.containers):
        return "in use"
    if record is not None and record.moved_to:
        return "moved"
    return "left behind" if record is not None and record.left_by and not record.users else "idle"


def _render(state: ClusterState, copy: catalog.Copy) -> render.Json:
    volume = copy.volume
    record = state.volume_on(copy.volume.name, copy.node.id)
    services = {task.service_name for task in tasks_using(state, volume.name, copy.node.id)}
    if record is not None:
        services.update(user.service for user in record.users if state.service_named(user.service))
    return {
        "name": volume.name,
        "node": _node(copy.node),
        "driver": volume.driver,
        "mountpoint": volume.mountpoint,
        "created_at": volume.created_at,
        "labels": volume.labels,
        "size": volume.size,
        "copies_size": volume.copies_size,
        "status": _status(copy, record),
        "moved_to": node_name(state, record.moved_to) if record is not None and record.moved_to else "",
        "move": _render_move(state, record),
        "replica": replicated.render(state, volume.name, copy.node.id, _status(copy, record)),
        "services": sorted(services),
        "containers": sorted(item.name for item in volume.containers if not item.task_id),
    }


def _out_of_reach(state: ClusterState, listing: catalog.Listing, node: Node, name: str) -> list[render.Json]:
    """Render the volumes that are on record for an unreachable node, except those already in `listing`."""
    listed = {copy.volume.name for copy in listing.copies if copy.node.id == node.id}
    return [
        _render(state, catalog.Copy(node, LocalVolume(name=record.name, driver=record.driver)))
        | {"status": "out of reach"}
        for record in state.volumes_on(node.id)
        if name in ("", record.name) and record.name not in listed
    ]


def _render_move(state: ClusterState, record: Volume | None) -> render.Json | None:
    if record is None or record.move is None or not is_moving(record):
        return None
    return {
        "to": node_name(state, record.move.target),
        "phase": record.move.phase,
        "bytes": record.move.copied,
        "total": record.move.total,
        "error": record.move.error,
        "summary": describe_move(state, record),
    }
