"""Gives the target of a restore access to one snapshot, for as long as it reads it."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
lazy import tarfile

from swarmpy.features.snapshots.port.gateway import Gateway, Grant
from swarmpy.features.snapshots.port.restic import Restic, ResticError
from swarmpy.features.snapshots.streams.gateway import granted, storage_of, with_cause
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.errors import FailedPrecondition, Unavailable
from swarmpy.model.ids import derive_id
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import Node, Repository, VolumeRestore
from swarmpy.model.snapshots import within
from swarmpy.model.streams.volumes import RESTORE, WRITE_BACK, ImportParams, RestoreParams, WriteBackParams
from swarmpy.ports import Body, Stream
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import OpenStream, open_call
from swarmpy.streams.volume_copy import expect, open_import


@asynccontextmanager
async def readable(
    open_stream: OpenStream, gateway: Gateway, state: ClusterState, node: Node, restore: VolumeRestore
) -> AsyncIterator[tuple[Repository, str]]:
    """Yield the repository and the restic ID that the node is to read. Raises ClusterError.

    A snapshot in the main repository shares its key with the cluster state, so a worker reads a copy. A
    manager reads the storage itself, unless the gateway must hide damaged files from its restic.
    """
    storage = await storage_of(gateway, state, restore)
    damaged = frozenset[str]()
    if restore.directory:
        with suppress(ResticError):  # restic may still succeed, and otherwise reports what is wrong.
            damaged = await gateway.damaged_indexes(storage, restore.directory)
    if node.role is Role.MANAGER and not damaged and not storage.is_built_in:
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


def _empty_archive() -> bytes:
    """Return an archive of a folder like that of a new volume."""
    top = tarfile.TarInfo(".")
    top.type, top.mode = tarfile.DIRTYPE, 0o755
    return top.tobuf() + bytes(2 * tarfile.BLOCKSIZE)


@asynccontextmanager
async def staged(
    leader: LeaderContext,
    restic: Restic,
    node: Node,
    restore: VolumeRestore,
    target: ImportParams,
    report: Callable[[int], Awaitable[None]] | None = None,
) -> AsyncIterator[Stream]:
    """Have the node read the snapshot into staging space, and yield the stream that awaits `commit`.

    `report` gets the bytes that were read. Raises ClusterError.
    """
    if restore.empties:
        async with open_import(leader.open_stream, node, target) as archive:
            await archive.write(_empty_archive())
            yield await archive.finish()
        return
    if restore.copy:
        request = WriteBackParams(copy=restore.copy, target=target)
        async with open_call(leader.open_stream, node, WRITE_BACK, request) as stream:
            await expect(stream, "ready")
            await expect(stream, "staged")
            yield stream
        return
    async with AsyncExitStack() as streams:
        async with readable(leader.open_stream, restic.gateway, leader.state, node, restore) as source:
            params = RestoreParams(repository=source[0], snapshot=source[1], target=target)
            stream = await streams.enter_async_context(open_call(leader.open_stream, node, RESTORE, params))
            await expect(stream, "ready")
            message: Body = {"bytes": 0}
            while "staged" not in message:
                size = message.get("bytes")
                if not isinstance(size, int) or not 0 <= size < 1 << 63:
                    raise Unavailable("the node sent an unexpected message: check its version")
                if report is not None:
                    await report(size)
                message = await stream.recv()
        yield stream
