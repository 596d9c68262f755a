"""Gives the target of a restore access to one snapshot, for as long as it reads it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress

from swarmpy.features.snapshots.port.gateway import Gateway, Grant
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.features.snapshots.streams.gateway import granted, with_cause
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.ids import derive_id
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import Node, Repository, SnapshotSettings, VolumeRestore
from swarmpy.model.snapshots import within
from swarmpy.streams.calls import OpenStream


@asynccontextmanager
async def readable(
    open_stream: OpenStream, gateway: Gateway, settings: SnapshotSettings, node: Node, restore: VolumeRestore
) -> AsyncIterator[tuple[Repository, str]]:
    """Yield the repository and the restic ID that the node is to read. Raises ClusterError.

    A snapshot of 0.3.0 shares its key with the cluster state, so a worker reads a copy. A manager reads the
    storage itself, unless the gateway must hide damaged files from its restic.
    """
    storage = settings.repository
    damaged = frozenset[str]()
    if restore.directory:
        with suppress(ResticError):  # restic may succeed all the same, and otherwise says what is wrong
            damaged = await gateway.damaged_indexes(storage, restore.directory)
    gets_credentials = node.role is Role.MANAGER or not settings.uses_gateway
    if gets_credentials and not damaged:
        yield within(storage, restore.directory), restore.snapshot
        return
    async with AsyncExitStack() as stack:
        grant = Grant(storage, restore.directory, restore=restore.snapshot, hidden_indexes=damaged)
        if not restore.directory:
            name = derive_id(restore.id, restore.snapshot)
            try:
                grant = await stack.enter_async_context(
                    gateway.extract(storage, restore.snapshot, name, restore.total)
                )
            except ResticError as error:
                raise FailedPrecondition(str(error)) from None
        (access,) = await stack.enter_async_context(granted(open_stream, gateway, node, [grant]))
        try:
            yield access.repository, grant.restore
        except FailedPrecondition as error:
            raise FailedPrecondition(with_cause(error.message, access)) from None
