"""`/swarmpy/v1/volumes/{id}/replication`: converting a volume in either direction, and changing its size."""

from aiohttp import web

from swarmpy.api.audit import audit
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError
from swarmpy.api.resources.volumes import EVENTS, Output, check_name, natural_number
from swarmpy.api.router import Route, Target
from swarmpy.api.volumes import catalog
from swarmpy.model.commands import ReplicateVolume
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels.replication import format_size
from swarmpy.model.objects import Replica, ReplicatedVolume
from swarmpy.plan.access.roles import DEPLOY
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes import replica_notes
from swarmpy.plan.volumes.shared import current_copies
from swarmpy.state.cluster_state import ClusterState

POLL_INTERVAL = 2.0
"""Seconds after which the state is read again, although this manager has seen no change."""
USABLE_SHARE = 0.9
"""The part of a volume's size that the file system leaves for files, at most."""
_PATH = "/swarmpy/v1/volumes/{id}/replication"
_STEPS = {"stopping": "Stopping its tasks", "finishing": "Copying the rest"}


class ReplicationApi:
    """Handlers that turn a volume's replication on and off.

    Each request streams the progress, and the conversion goes on if the client disconnects.
    """

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("POST", _PATH, self.replicate, DEPLOY, Target.VOLUME, audit="volume replication requested"),
            Route("DELETE", _PATH, self.revert, DEPLOY, Target.VOLUME, audit="volume replication ended"),
        ]

    async def replicate(self, request: web.Request) -> web.StreamResponse:
        """Replicate a volume with ?size= bytes, or change the size of a replicated one."""
        name = request.match_info["id"]
        check_name(name)
        if not (size := natural_number(request, "size")):
            raise HttpError(400, "missing parameter size: specify a number of bytes")
        output = Output(request, EVENTS)
        async with output.reporting():
            result = await self._context.submit(await self._command(name, size))
            await audit(request, volume=name, size=size)
            for warning in result.warnings:
                await output.emit({"warning": warning})
            await self._follow(output, name, result.id, reverting=False)
        return output.response

    async def revert(self, request: web.Request) -> web.StreamResponse:
        """Make a replicated volume a plain one on its primary's node, or cancel its conversion."""
        name = request.match_info["id"]
        output = Output(request, EVENTS)
        async with output.reporting():
            result = await self._context.submit(ReplicateVolume(id="", name=name, size=0))
            await audit(request, volume=name)
            for warning in result.warnings:
                await output.emit({"warning": warning})
            await self._follow(output, name, result.id, reverting=True)
        return output.response

    async def _command(self, name: str, size: int) -> ReplicateVolume:
        control = self._context.control()
        state = await control.read_state()
        key = self._context.new_id()
        if state.replicated_named(name) is not None:
            return ReplicateVolume(id=key, name=name, size=size)
        known = next((item.node_id for item in current_copies(state, name)), "")
        node = await catalog.locate(control, state, name, known)
        volume = await catalog.fetch(control, node, name)
        if volume.driver != "local" or volume.options:
            raise FailedPrecondition(f"volume {name} has a driver or options, so it cannot be replicated")
        if (used := volume.size or 0) > size * USABLE_SHARE:
            raise FailedPrecondition(
                f"volume {name} has {-(-used >> 20):,} MiB of files, too much for "
                f"{format_size(size)}: raise --size"
            )
        return ReplicateVolume(id=key, name=name, size=size, node_id=node.id, labels=volume.labels)

    async def _follow(self, output: Output, name: str, key: str, *, reverting: bool) -> None:
        control = self._context.control()
        state = await control.read_state()
        shown = ""
        while (volume := state.replicated_volumes.get(key)) is not None and volume.is_live:
            if reverting != (volume.phase == "reverting"):
                raise FailedPrecondition(f"another request has changed the replication of volume {name}")
            if _is_complete(state, volume):
                copies = replica_notes.describe_copies(state, volume)
                return await output.emit({"message": f"Volume {name} is replicated: {copies}"})
            if error := _obstacle(max(state.at, self._context.clock.now()), state, volume):
                error += ". The cluster keeps trying"
                if volume.phase == "converting":
                    error += f"; 'swarmpy volume replicate --off {name}' cancels that"
                raise FailedPrecondition(error)
            if (message := _progress(volume)) not in ("", shown):
                await output.emit({"message": message})
                shown = message
            state = await control.wait_changed(state.version, timeout=POLL_INTERVAL)
        if not reverting or (volume is not None and volume.phase == "retired"):
            raise FailedPrecondition(f"the conversion of volume {name} was cancelled")
        return await output.emit({"message": f"Volume {name} is a plain volume"})


def _is_complete(state: ClusterState, volume: ReplicatedVolume) -> bool:
    has_its_size = volume.phase == "replicated" and volume.serving and volume.capacity >= volume.size
    return has_its_size and replica_notes.has_two_current_copies(state, volume)


def _is_catching_up(now: int, state: ClusterState, copy: Replica) -> bool:
    """Return whether a stale copy is being resynced, or has not had the time to connect."""
    if copy.current or not is_reachable(state.nodes.get(copy.node_id)):
        return False
    is_recent = not copy.away_since or now < copy.away_since + replica_notes.CONNECT_TIME
    return copy.state == "syncing" or is_recent


def _obstacle(now: int, state: ClusterState, volume: ReplicatedVolume) -> str:
    if volume.phase != "replicated":
        return replica_notes.obstacle(now, volume)
    working = [copy for copy in volume.copies if replica_notes.is_current(state, volume, copy)]
    if volume.secondary is not None and _is_catching_up(now, state, volume.secondary):
        working.append(volume.secondary)
    if len(working) < 2 or any(copy.is_failing for copy in working):
        copies = replica_notes.describe_copies(state, volume)
        return f"volume {volume.name} needs two current copies, and {copies}"
    return ""


def _progress(volume: ReplicatedVolume) -> str:
    if volume.phase == "replicated":
        other = volume.secondary
        if other is not None and not other.current:
            return f"Waiting for the copy on {other.node_name} to catch up: {other.progress}%"
        is_growing = 0 < volume.capacity < volume.size
        return f"Growing volume {volume.name} to {format_size(volume.size)}" if is_growing else ""
    if volume.step != "copying":
        return _STEPS.get(volume.step, "")
    nodes = " and ".join(copy.node_name for copy in volume.copies)
    target = f"its copies on {nodes}" if volume.phase == "converting" else volume.copies[0].node_name
    return f"Copying volume {volume.name} to {target}"
