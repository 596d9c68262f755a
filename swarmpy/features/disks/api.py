"""The nodes' use of CPU, memory and disks, and the removal of images across the cluster."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Annotated

import msgspec
from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.audit import audit, skip_default_line
from swarmpy.api.context import ApiContext, shielded
from swarmpy.api.errors import HttpError
from swarmpy.api.router import Route
from swarmpy.features.disks import streams as disks
from swarmpy.features.disks.plan import needs
from swarmpy.features.images.port import BlobStore
from swarmpy.model.commands import PruneImages
from swarmpy.model.objects import Image, Node
from swarmpy.model.streams.disks import NodeUsage, PruneParams
from swarmpy.plan import images
from swarmpy.plan.access.roles import READ
from swarmpy.plan.cluster import disk_settings
from swarmpy.ports import EngineError
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.fan_out import ask_each

RecordBuild = Callable[[float, Sequence[str], Sequence[str] | None], Awaitable[None]]
"""Takes the fields of `_Build`. Raises EngineError."""
_Names = Annotated[
    tuple[Annotated[str, msgspec.Meta(pattern=r"\A\w[\w.:/-]{0,400}\Z")], ...], msgspec.Meta(max_length=2000)
]


class _Build(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    seconds: Annotated[float, msgspec.Meta(ge=0, le=86400)]
    tags: _Names = ()
    steps: _Names | None = None


class DisksApi:
    """Handlers for /swarmpy/v1/system, the nodes' usage, and the record of builds."""

    def __init__(self, context: ApiContext, blobs: BlobStore | None, record_build: RecordBuild) -> None:
        self._context = context
        self._blobs = blobs
        self._record_build = record_build

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/swarmpy/v1/system/usage", self.usage, READ),
            Route("GET", "/swarmpy/v1/system/df", self.df),
            Route("POST", "/swarmpy/v1/system/prune", self.prune, audit="system prune started"),
            Route("POST", "/swarmpy/v1/system/builds", self.record_build),
        ]

    async def usage(self, _request: web.Request) -> web.Response:
        """Ask each node what its host uses."""
        control = self._context.control()
        state = await control.read_state()
        found = dict[str, NodeUsage]()

        async def ask(node: Node) -> str:
            found[node.id] = await disks.read_usage(control.open_stream, node)
            return ""

        errors = await ask_each(state.nodes, ask)
        nodes = [_node(node, found.get(node.id), errors) for node in _by_name(state)]
        return render.json_response({"nodes": nodes})

    async def df(self, _request: web.Request) -> web.Response:
        """Report the disks, and what a prune would remove."""
        return await self._prune(dry_run=True)

    async def prune(self, request: web.Request) -> web.Response:
        """Remove the images and build cache that swarmpy brought and that nothing needs."""
        if body.strict_flag(request, "dry_run"):
            skip_default_line()
            return await self._prune(dry_run=True)
        self._context.control()
        await audit(request)
        return await self._prune(dry_run=False)

    async def _prune(self, *, dry_run: bool) -> web.Response:
        control = self._context.control()
        state = before = await control.read_state()
        removed = images.unused(before)
        if removed and not dry_run:
            await self._context.submit(PruneImages(ids=tuple(image.id for image in removed)))
            state = await control.read_state()
            removed = [image for image in removed if image.id not in state.images]
        stored = self._blobs.digests() if self._blobs else set()
        needed = needs.on_nodes(state, stored) - {image.id for image in removed}
        reports = {node.id: disks.PruneReport() for node in state.nodes}

        async def ask(node: Node) -> str:
            await disks.prune(
                control.open_stream, node, PruneParams(dry_run=dry_run), needed, reports[node.id]
            )
            return ""

        errors = await ask_each(state.nodes, ask)
        size = sum(images.blob_sizes(before.images).values())
        return render.json_response(
            {
                "threshold": disk_settings.threshold(state),
                "log_rotation": disk_settings.rotates_logs(state),
                "pushed": {
                    "count": len(before.images),
                    "size": size,
                    "removed": [{"id": image.digest, "name": image.name} for image in removed],
                    "reclaimed_bytes": size - sum(_blobs(before, removed).values()),
                },
                "nodes": [_report(node, reports[node.id], errors) for node in _by_name(state)],
            }
        )

    async def record_build(self, request: web.Request) -> web.Response:
        """Record what a build on this node's Engine has left, which makes that swarmpy's to remove."""
        self._context.control()
        build = body.convert(_Build, await body.read_required_object(request))
        try:
            await shielded(self._record_build(build.seconds, build.tags, build.steps))
        except EngineError as error:
            raise HttpError(503, f"cannot record the build: {error}") from None
        return web.Response()


def _blobs(state: ClusterState, removed: list[Image]) -> dict[str, int]:
    """Return the sizes of the blobs that remain."""
    gone = {image.id for image in removed}
    return images.blob_sizes(image for image in state.images if image.id not in gone)


def _by_name(state: ClusterState) -> list[Node]:
    return sorted(state.nodes, key=lambda node: node.hostname)


def _node(node: Node, usage: NodeUsage | None, errors: dict[str, str]) -> render.Json:
    return {
        "id": node.id,
        "name": node.hostname,
        "disk_state": node.description.disk.level if node.description.disk else "",
        "usage": usage,
        "error": errors.get(node.id, ""),
    }


def _report(node: Node, report: disks.PruneReport, errors: dict[str, str]) -> render.Json:
    summary = report.summary
    return _node(node, summary.usage if summary else None, errors) | {
        "log_bytes": summary.log_bytes if summary else 0,
        "freed_bytes": summary.freed_bytes if summary else 0,
        "removed": report.removals,
    }
