"""Saves an old copy of a volume before a move, a restore or an import replaces it.

An old copy that may have writes which exist nowhere else goes into a snapshot. If the snapshot fails, the
node renames the copy just before the commit, which needs no disk space. Everything here raises ClusterError.
"""

import logging
from collections.abc import Collection, Iterable
from contextlib import suppress

from swarmpy.model.commands import RecordVolume
from swarmpy.model.errors import FailedPrecondition, PermissionDenied
from swarmpy.model.objects import Node, VolumeUser
from swarmpy.model.snapshots import is_path
from swarmpy.model.streams import volumes as vs
from swarmpy.plan.volumes import copies
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import OpenStream, call_node
from swarmpy.streams.kept_data import Control, Kept, keep_volumes
from swarmpy.streams.volume_copy import find_volumes

logger = logging.getLogger(__name__)


async def is_on(
    open_stream: OpenStream, state: ClusterState, node: Node, name: str, users: Collection[VolumeUser]
) -> bool:
    """Return whether the node has an old copy of the volume.

    A node that has left and joined again has no volume records. On such a node, the volume counts as an old
    copy if its mark names one of `users`.
    """
    record = state.volume_on(name, node.id)
    if is_path(name) or (record is not None and not record.provisional):
        return copies.is_replaceable(state, name, node.id)
    marks = (one.mark for one in await find_volumes(open_stream, node, name, survey=(name,)) if one.mark)
    return any(user.slot and user in users for mark in marks for user in mark.users)


async def store(control: Control, open_stream: OpenStream, node: Node, names: Iterable[str]) -> Kept:
    """Take a snapshot of the old copies that may have writes which exist nowhere else.

    The result's `errors` lists the copies that the snapshot lacks.
    """
    state = await control.read_state()
    unique = tuple(name for name in names if not copies.is_superseded(state, state.volume_on(name, node.id)))
    try:
        kept = await keep_volumes(control, open_stream, node, unique, "replaced")
    except FailedPrecondition as error:
        kept = Kept(warnings=[error.message])
    stored = {one.name: one.snapshot_id for one in kept.volumes}
    for name, key in stored.items():
        logger.info("old copy stored: volume=%s node=%s snapshot=%s", name, node.hostname, key)
    reason = "; ".join(kept.warnings) or "snapshots are turned off"
    return Kept(
        notes=[copies.stored_note(state, (name, node.id), key) for name, key in stored.items()],
        errors={(name, node.id): reason for name in unique if name not in stored},
    )


async def rename_unstored(control: Control, open_stream: OpenStream, node: Node, kept: Kept) -> None:
    """Rename the held old copies that `store` could not save, and add a note on each to `kept`."""
    for (name, _), reason in kept.errors.items():
        found = await find_volumes(open_stream, node, name, survey=(name,))
        if is_path(name) or not all(one.on_disk for one in found):
            raise FailedPrecondition(
                f"the old copy of {name} on node {node.hostname} is a host folder, which only a snapshot can "
                f"keep ({reason}): move that folder away, or use --no-snapshot to replace it for good"
            )
        if any(not one.empty for one in found):
            new_name = copies.kept_name(name, (await control.read_state()).at)
            await call_node(open_stream, node, vs.RENAME, vs.RenameParams(name=name, new_name=new_name))
            logger.info("old copy renamed: volume=%s node=%s to=%s", name, node.hostname, new_name)
            with suppress(PermissionDenied):  # a deployer's grant may cover only the old name
                await control.submit(RecordVolume(name=new_name, node_id=node.id))
            kept.notes.append(copies.renamed_note(name, node.hostname, new_name))
    kept.errors.clear()
