"""Empties a service's unnamed volumes, after a snapshot (see plan/volume_lifecycle/renewal.py).

Nothing changes until one command gives each volume a restore without files. The leader finishes those
restores despite any interruption, and the tasks wait for all of them.
"""

from collections.abc import Sequence
from contextlib import AsyncExitStack

from aiohttp import web

from swarmpy.api import lookup, render
from swarmpy.api.audit import audit
from swarmpy.api.context import ApiContext, restricted_user
from swarmpy.api.errors import plain_errors
from swarmpy.api.router import Route
from swarmpy.api.volumes.operations import check_can_restart
from swarmpy.model.commands import EmptyVolumes
from swarmpy.model.errors import FailedPrecondition, Unavailable
from swarmpy.model.objects import Node, SnapshotScope, Volume
from swarmpy.model.streams.volumes import ImportParams, check_access
from swarmpy.plan.access.commands import check_volume
from swarmpy.plan.access.roles import DEPLOY
from swarmpy.plan.levels import require_gate
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.releases import history
from swarmpy.plan.volume_lifecycle.renewal import volumes_to_renew
from swarmpy.plan.volumes.saved import Key, return_command
from swarmpy.ports import ControlPlane
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.kept_data import Kept, keep_held
from swarmpy.streams.volume_copy import find_volumes, open_import
from swarmpy.streams.volume_lease import Lease

_BY_HAND = "scale the service to 0, save it with 'swarmpy volume export', and use 'swarmpy volume rm --force'"


class RenewalApi:
    """The handler for renewals."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the route."""
        path = "/swarmpy/v1/services/{id}/renew-volumes"
        return [Route("POST", path, self.renew, DEPLOY, audit="volume renewal started")]

    async def renew(self, request: web.Request) -> web.Response:
        """Reply once the tasks have stopped, and can start again only on empty volumes."""
        control = self._context.unfiltered_control()
        with plain_errors():
            seen = lookup.service(await self._context.control().read_state(), request.match_info["id"])
            state = await control.read_state()
            found = volumes_to_renew(state, lookup.service(state, seen.id))
            if (user := restricted_user()) is not None:
                for volume, _ in found:
                    check_volume(state, user, volume.name)
            require_gate(state, "renewals of volumes")
            needed = {(volume.name, volume.node_id) for volume, mount in found if mount.holds_data}
            await audit(request, service=seen.name)
            stack = history.stack_of(seen)
            if len(needed) < 2 or history.latest(state, stack) is None:
                stack = ""  # A volume restore can then undo the renewal, and stops no other service.
            scope = SnapshotScope(reason="replaced", stack=stack, volumes=tuple(sorted(needed)))
            notes = await self._empty(control, state, [volume for volume, _ in found], scope)
        reply = {"paths": sorted({mount.target for _, mount in found})}
        return render.json_response(reply | ({"notes": notes} if notes else {}))

    async def _empty(
        self, control: ControlPlane, state: ClusterState, volumes: Sequence[Volume], scope: SnapshotScope
    ) -> list[str]:
        """Snapshot and empty the volumes, and return the lines that say how to undo that.

        Raises ClusterError.
        """
        holder = self._context.new_id()
        names: dict[str, tuple[str, ...]] = {}
        for volume in volumes:
            node = _usable_node(state, volume)
            async with open_import(control.open_stream, node, ImportParams(name=volume.name, overwrite=True)):
                # Opening the import has shown that the node has room to replace the volume.
                names[node.id] = (*names.get(node.id, ()), volume.name)
        async with AsyncExitStack() as stack:
            filled = set[Key]()
            for node_id, own in names.items():
                node = state.nodes[node_id]
                await stack.enter_async_context(Lease(control, holder, own, [node], "its renewal").held())
                for found in await find_volumes(control.open_stream, node, survey=own):
                    check_access(found, idle=True)
                    if not found.empty:
                        filled.add((found.name, node_id))
            kept = await keep_held(control, control.open_stream, scope) if scope.volumes else Kept()
            if lacking := filled.intersection(scope.volumes) - {
                (one.name, one.node_id) for one in kept.volumes
            }:
                reason = "; ".join(kept.warnings) or f"no snapshot was taken of {min(lacking)[0]}"
                raise FailedPrecondition(f"{reason}. Nothing was renewed: try again, or {_BY_HAND}")
            if scope.stack and kept.volumes:
                command = return_command(scope.stack, kept.id, sorted({one.name for one in kept.volumes}))
                kept.notes = [f"To get the earlier data back: {command}"]
            try:
                await control.submit(EmptyVolumes(id=self._context.new_id(), holder=holder, names=names))
            except Unavailable as error:
                outcome = f"{error.message}; either all volumes are renewed or none is"
                raise Unavailable(". ".join([outcome, *kept.notes])) from None
        return kept.notes


def _usable_node(state: ClusterState, volume: Volume) -> Node:
    node = state.nodes.get(volume.node_id)
    if node is None or not is_reachable(node):
        raise Unavailable(f"volume {volume.name} is on node {volume.node_name}, which is down: start it")
    check_can_restart(state, volume.name, node)
    return node
