"""Empties a service's unnamed volumes, after a snapshot (see plan/volume_lifecycle/renewal.py).

They keep their names, so a restore of that snapshot is the way back.
"""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
lazy import tarfile

from swarmpy.api.volumes.operations import check_can_restart
from swarmpy.model.errors import FailedPrecondition, Unavailable
from swarmpy.model.objects import Node, Volume
from swarmpy.model.streams.volumes import ImportParams
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes.data import Storage
from swarmpy.ports import ControlPlane, Stream
from swarmpy.streams.kept_data import Kept, keep_volumes
from swarmpy.streams.replacement import Part, Replacement
from swarmpy.streams.volume_copy import find_volumes, open_import
from swarmpy.streams.volume_lease import Lease

_BY_HAND = "scale the service to 0, save it with 'swarmpy volume export', and use 'swarmpy volume rm --force'"


async def renew(control: ControlPlane, holder: str, volumes: Sequence[tuple[Volume, Storage]]) -> Kept:
    """Empty the volumes while their tasks are stopped. Raises ClusterError."""
    state = await control.read_state()
    parts = []
    needed = set()
    for volume, mount in volumes:
        node = state.nodes.get(volume.node_id)
        if node is None or not is_reachable(node):
            raise Unavailable(f"volume {volume.name} is on node {volume.node_name}, which is down: start it")
        check_can_restart(state, volume.name, node)
        parts.append(Part(volume.name, node, _staged(control, volume.name, node)))
        if mount.holds_data:
            needed.add(volume.name)
    if needed and not (state.cluster and state.cluster.snapshots):
        raise FailedPrecondition(
            f"snapshots are off, so volume {min(needed)} could not be had back: {_BY_HAND}"
        )
    operation = _Renewal(control, holder, needed)
    await operation.replace(parts)
    return operation.kept


@asynccontextmanager
async def _staged(control: ControlPlane, name: str, node: Node) -> AsyncIterator[Stream]:
    async with open_import(control.open_stream, node, ImportParams(name=name, overwrite=True)) as staged:
        await staged.write(_empty_archive())
        yield await staged.finish()


def _empty_archive() -> bytes:
    """Return an archive of a folder like that of a new volume."""
    top = tarfile.TarInfo(".")
    top.type, top.mode = tarfile.DIRTYPE, 0o755
    return top.tobuf() + bytes(2 * tarfile.BLOCKSIZE)


class _Renewal(Replacement):
    """Replaces nothing unless the snapshot has each `needed` volume that is not empty."""

    def __init__(self, control: ControlPlane, holder: str, needed: set[str]) -> None:
        super().__init__(control, control.open_stream, holder, "its renewal", keeps=True)
        self._needed = needed

    async def _keep(self, parts: Sequence[Part], leases: Mapping[str, Lease]) -> None:
        for node in {part.node.id: part.node for part in parts}.values():
            names = tuple(part.name for part in parts if part.node is node and part.name in self._needed)
            if not names:
                continue
            kept = await keep_volumes(self._control, self._open_stream, node, names, "replaced")
            found = await find_volumes(self._open_stream, node, survey=names)
            if lacking := {one.name for one in found if not one.empty} - {one.name for one in kept.volumes}:
                reason = "; ".join(kept.warnings) or f"no snapshot was taken of {min(lacking)}"
                raise FailedPrecondition(f"{reason}. Nothing was renewed: try again, or {_BY_HAND}")
            self.kept.notes += kept.notes
