"""Restores from snapshots: of volumes in a running cluster, or of a whole cluster on a new machine."""

import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from aiohttp import web
from msgspec.structs import replace

from swarmpy.api import lookup, render
from swarmpy.api import request as body
from swarmpy.api.audit import audit, skip_default_line
from swarmpy.api.context import ApiContext, restricted_user
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.resources import backup
from swarmpy.api.resources.volumes import EVENTS, TAR, Output, check_name, natural_number
from swarmpy.api.router import Route, Target
from swarmpy.api.volumes import catalog
from swarmpy.api.volumes.moves import Emit
from swarmpy.api.volumes.operations import PROGRESS_INTERVAL
from swarmpy.features.images.port import BlobStore
from swarmpy.features.snapshots.api.repository import parse_repository
from swarmpy.features.snapshots.api.volume_restores import (
    find_manifest,
    restic_errors,
    run_request,
    wait_until_stored,
)
from swarmpy.features.snapshots.plan.choice import Wanted
from swarmpy.features.snapshots.plan.cluster_restore import Recovery, prepare
from swarmpy.features.snapshots.port.restic import Restic
from swarmpy.features.snapshots.port.store import StoredFiles
from swarmpy.model.commands import CancelRestore, RestoreVolumes
from swarmpy.model.errors import FailedPrecondition, PermissionDenied, Unimplemented
from swarmpy.model.ids import SHORT_ID_LENGTH
from swarmpy.model.objects import Repository, Volume
from swarmpy.model.snapshots import Manifest, SavedCluster, SavedVolume, is_path
from swarmpy.model.specs import SECOND
from swarmpy.plan import images
from swarmpy.plan.access.commands import check_data
from swarmpy.plan.access.roles import DEPLOY
from swarmpy.plan.restore import DEFAULT_GRACE
from swarmpy.plan.volume_lifecycle import sources
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.plan.volumes.restores import is_restoring, restore_of
from swarmpy.plan.volumes.saved import short_time
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.features.snapshots.api.choice import Chooser
lazy from swarmpy.features.snapshots.api.files import send_path
lazy from swarmpy.features.snapshots.api.lost_node import NodeRestore
lazy from swarmpy.features.snapshots.api.moments import Finder
lazy from swarmpy.features.snapshots.plan import files
lazy from swarmpy.features.snapshots.plan.later_releases import changes_since
lazy from swarmpy.features.snapshots.plan.owners import Access
lazy from swarmpy.features.snapshots.streams.cluster import load_images, load_state


class RestoresApi:
    """Handlers for restores from snapshots."""

    def __init__(
        self,
        context: ApiContext,
        restic: Callable[[], Restic],
        blobs: BlobStore | None,
        files: Callable[[], StoredFiles],
    ) -> None:
        self._files = files
        self._context = context
        self._restic = restic
        self._blobs = blobs

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/swarmpy/v1/restores", self.list_restores, DEPLOY),
            Route(
                "POST",
                "/swarmpy/v1/volumes/{id}/restore",
                self.restore_volume,
                DEPLOY,
                Target.VOLUME,
                audit="volume restore started",
            ),
            Route(
                "DELETE",
                "/swarmpy/v1/volumes/{id}/restore",
                self.cancel,
                DEPLOY,
                Target.VOLUME,
                audit="volume restore cancelled",
            ),
            Route(
                "POST",
                "/swarmpy/v1/nodes/{id}/restore",
                self.restore_node,
                DEPLOY,
                audit="node restore started",
            ),
            Route(
                "GET",
                "/swarmpy/v1/targets/{id}/snapshot/archive",
                self.read_path,
                DEPLOY,
                audit="snapshot path read",
            ),
            Route(
                "POST",
                "/swarmpy/v1/restore/snapshot",
                self.restore_cluster,
                audit=(backup.RESTORED, backup.VERIFIED),
            ),
        ]

    async def list_restores(self, _request: web.Request) -> web.Response:
        """List the volumes whose restore runs, or waits for a node or for another attempt."""
        state = await self._context.control().read_state()
        return render.json_response({"restores": _restores(state)})

    async def restore_volume(self, request: web.Request) -> web.StreamResponse:
        """Restore a volume from the latest snapshot up to ?at=, and stream the progress."""
        name = request.match_info["id"]
        query = request.query
        output = Output(request, EVENTS)
        wanted = _wanted(request)
        overwrite = wanted.overwrite
        new_name = query.get("as") or name
        if query.get("as") or not is_path(name):
            check_name(new_name)
        async with output.reporting():
            control = self._context.unfiltered_control()
            state = await wait_until_stored(control, query.get("snapshot", ""), output.emit)
            before = state
            if (user := restricted_user()) is not None:
                check_data(state, user, new_name)
                if query.get("cluster"):
                    raise PermissionDenied("only an admin can restore from another cluster's snapshots")
            target = lookup.node(state, query["node"]).id if query.get("node") else ""
            chooser = Chooser(self._restic(), state, user, wanted)
            manifest = await chooser.manifest()
            existing = catalog.Listing()
            if new_name != name:
                existing = await catalog.list_nodes(control, state.nodes, new_name)
            state = await control.read_state()
            entry = await chooser.entry(state, manifest, target)
            command = sources.request(
                state,
                manifest,
                entry,
                self._context.new_id(),
                target=target,
                new_name=new_name,
                overwrite=overwrite,
                found_on=[copy.node.id for copy in existing.copies],
            )
            command = sources.in_place(before, command)
            commands = sources.with_remainder(state, manifest, command) if new_name == name else [command]
            await chooser.check_exact(manifest, commands)
            if body.strict_flag(request, "no-snapshot"):
                commands = list(map(_without_snapshot, commands))
            taken = short_time(entry.taken_at)
            await output.emit(
                {"message": f"Chose snapshot {entry.snapshot_id[:SHORT_ID_LENGTH]} of {taken} (UTC)"}
            )
            services = {one.service for one in entry.users} if new_name == name else set()
            later = changes_since(await self._context.control().read_state(), services, entry.taken_at)
            for warning in (*_warnings(manifest, entry, commands, chosen=bool(query.get("from"))), *later):
                await output.emit({"warning": warning})
            fields = {"volume": name, "snapshot": entry.snapshot_id, "overwrite": overwrite}
            if new_name != name:
                fields["as"] = new_name
            await audit(request, **fields)
            await run_request(control, commands, output.emit)
        return output.response

    async def restore_node(self, request: web.Request) -> web.StreamResponse:
        """Restore a lost node's data that services wait for, unless ?plan=true, and stream the progress."""
        node = request.match_info["id"]
        output = Output(request, EVENTS)
        async with output.reporting():
            control = self._context.unfiltered_control()
            state = await control.read_state()
            target = lookup.node(state, request.query["node"]).id if request.query.get("node") else ""
            finder = Finder(self._restic(), state, _time(request), _span(request))
            restore = NodeRestore(state, Access(state, restricted_user()), finder, output.emit)
            volumes = await restore.plan(node, target, self._context.new_id())
            if body.strict_flag(request, "plan") or not volumes:
                skip_default_line()
            else:
                await audit(request, node=node, volumes=",".join(volumes))
                await restore.run(control)
            await restore.check()
        return output.response

    async def read_path(self, request: web.Request) -> web.StreamResponse:
        """Send a tar archive of what a task had at ?path= in the latest snapshot up to ?at=."""
        reference, path = request.match_info["id"], request.query.get("path", "")
        output = Output(request, TAR)
        async with output.reporting():
            task = files.task_of(await self._context.control().read_state(), reference)
            state = await self._context.unfiltered_control().read_state()
            access = Access(state, restricted_user())
            place = files.locate(state, access, task, path)
            finder = Finder(self._restic(), state, _time(request), _span(request), access.user)
            name = place.volume.name
            manifest = await finder.latest([name])
            entry = sources.entry_for(state, manifest, place.volume)
            if entry is None:
                raise await finder.refusal(manifest, [name], f"volume {name}")
            files.check_readable(state, access, place, entry)
            await audit(request, service=task.service_name, path=path, snapshot=entry.snapshot_id)
            await send_path(self._restic(), state, entry, place, output)
        return output.response

    async def cancel(self, request: web.Request) -> web.Response:
        """Cancel a volume's restores, or that of the copy from the node ?from=."""
        name = request.match_info["id"]
        with plain_errors():
            await self._context.submit(CancelRestore(name=name, node=request.query.get("from", "")))
        await audit(request, volume=name)
        return web.Response()

    async def restore_cluster(self, request: web.Request) -> web.StreamResponse:
        """Become the manager of the cluster in the repository that the body names, and stream the progress.

        Nothing is ever written to the repository.
        """
        dry_run = body.strict_flag(request, "dry_run")
        output = Output(request, EVENTS)
        at = _time(request)
        span = _span(request)
        given = parse_repository(await body.read_required_object(request))
        # Built-in snapshots are restored on a worker that has survived, so other nodes may have survived too.
        grace = backup.grace_period(request, default=DEFAULT_GRACE if given.is_built_in else 0)
        local = self._context.local.view()
        if not dry_run and local.state != "inactive" and (local.is_manager or not given.is_built_in):
            raise HttpError(503, backup.ALREADY_MEMBER)
        async with output.reporting():
            repository = (
                await self._own_copy(given, request.query.get("cluster") or local.cluster_id)
                if given.is_built_in
                else given
            )
            with restic_errors():
                manifest = await find_manifest(
                    self._restic(), repository, request.query.get("cluster", ""), at, span
                )
                if manifest.cluster is None:
                    raise FailedPrecondition(
                        f"the snapshot of {short_time(manifest.time)} has no cluster state: choose "
                        "another with --at"
                    )
                opened = await load_state(self._restic(), repository, manifest.cluster)
            recovery = prepare(opened.state, manifest, given, grace=grace)
            await output.emit({"backup": backup.summary(opened), "snapshot": _summary(manifest, recovery)})
            for entry in manifest.volumes:
                if entry not in recovery.skipped and (caveat := sources.caveat(entry)):
                    await output.emit({"warning": caveat})
            if dry_run:
                await audit(request, backup.VERIFIED, cluster=manifest.cluster_id, snapshot=manifest.id)
            else:
                store = self._store()
                load = partial(self._load_images, repository, manifest.cluster, recovery.state, store)
                with store.hold():  # until the state that refers to the blobs is in use
                    if local.state == "inactive":
                        await load(output.emit)
                    manager = await backup.become_manager(self._context, request, recovery.state, grace)
                    if local.state != "inactive":  # a worker's state directory has just been emptied
                        await load(output.emit)
                await output.emit({"manager": manager})
        return output.response

    async def _own_copy(self, built_in: Repository, cluster_id: str) -> Repository:
        """Return this node's copy of a built-in main repository."""
        files = self._files()
        paths = (path.split("/") for path in await files.list(""))
        found = sorted(key for key, *rest in paths if rest == ["config"] and cluster_id in ("", key))
        if not found:
            raise FailedPrecondition(
                f"this node has no copy of the snapshots' manifests: find a node that has the file "
                f"{files.location(cluster_id or '*')}/config, and restore there or copy that folder here"
            )
        if len(found) > 1:
            raise FailedPrecondition(
                f"this node has snapshots of cluster {', '.join(found)}: choose one with --cluster"
            )
        return Repository(location=files.location(found[0]), password=built_in.password)

    async def _load_images(
        self, repository: Repository, saved: SavedCluster, state: ClusterState, store: BlobStore, emit: Emit
    ) -> None:
        wanted = images.blob_sizes(state.images)
        due = 0.0

        async def progress(size: int) -> None:
            nonlocal due
            if (now := time.monotonic()) >= due:
                due = now + PROGRESS_INTERVAL
                await emit({"volume": "images", "bytes": size, "total": sum(wanted.values())})

        if wanted:
            await emit({"message": "Restoring the pushed images"})
            with restic_errors():
                await load_images(self._restic(), repository, saved, wanted, store, progress)
        stored = store.digests()
        for image in state.images:
            if not stored.issuperset(blob.digest for blob in image.blobs):
                await emit({"warning": f"the snapshot lacks image {image.name}: push or deploy it again"})

    def _store(self) -> BlobStore:
        if self._blobs is None:
            raise Unimplemented("this node cannot store images")
        return self._blobs


def _wanted(request: web.Request) -> Wanted:
    return Wanted(
        name=request.match_info["id"],
        at=_time(request),
        span=_span(request),
        source=request.query.get("from", ""),
        cluster=request.query.get("cluster", ""),
        new_name=request.query.get("as", ""),
        node=request.query.get("node", ""),
        overwrite=body.strict_flag(request, "overwrite"),
    )


def _span(request: web.Request) -> int:
    return natural_number(request, "span", "a number of seconds") or 1


def _time(request: web.Request) -> int | str | None:
    """Return the time (ns) in ?at=, or the start of a snapshot's ID in ?snapshot=."""
    if key := request.query.get("snapshot"):
        return key
    seconds = natural_number(request, "at", "a Unix time in seconds")
    return None if seconds is None else seconds * SECOND


def _without_snapshot(command: RestoreVolumes) -> RestoreVolumes:
    restores = {name: replace(one, skips_snapshot=True) for name, one in command.restores.items()}
    return replace(command, restores=restores)


def _warnings(
    manifest: Manifest, entry: SavedVolume, commands: list[RestoreVolumes], *, chosen: bool
) -> Iterator[str]:
    """Yield the warnings about a restore.

    Unless the user has `chosen` the entry, they name its other copies.
    """
    restored = {restore.snapshot for command in commands for restore in command.restores.values()}
    times = {one.taken_at for one in manifest.volumes if one.restic_id in restored}
    if len(times) > 1:
        yield f"the volumes are of different times: if they must match, use --at {short_time(min(times))}"
    for other in manifest.volumes:
        if other.restic_id in restored:
            yield from filter(None, [sources.caveat(other)])
        elif not chosen and other.name == entry.name and other.users in ((), entry.users):
            copy = f"node {other.node_name} as of {short_time(other.taken_at)}"
            yield f"the snapshot also has the copy of {copy}: see --from"


def _volume(volume: Volume) -> dict[str, Any]:
    return {"name": volume.name, "from": volume.node_name, "users": [user.name for user in volume.users]}


def _restores(state: ClusterState) -> list[render.Json]:
    pending = sorted(
        filter(is_restoring, state.restoring_volumes()), key=lambda one: (one.name, one.node_name)
    )
    return [
        {
            **_volume(volume),
            "taken_at": render.timestamp(restore.taken_at),
            "to": node_name(state, restore.target) if restore.target else "",
            "phase": restore.phase,
            "bytes": restore.copied,
            "total": restore.total,
            "error": restore.error,
            "failed": restore.phase == "failed" or bool(restore.failed_on),
        }
        for volume, restore in zip(pending, map(restore_of, pending), strict=True)
    ]


def _summary(manifest: Manifest, recovery: Recovery) -> render.Json:
    return {
        "id": manifest.id,
        "taken_at": render.timestamp(manifest.taken_at),
        "errors": list(manifest.errors),
        "volumes": _restores(recovery.state),
        "missing": [_volume(volume) | {"node_id": volume.node_id} for volume in recovery.missing],
        "skipped": [{"name": entry.name, "from": entry.node_name} for entry in recovery.skipped],
    }
