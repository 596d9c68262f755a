"""Exports, imports and removals of volumes, and the choice of the current copy.

Data always goes to staging space first. An operation that is
interrupted therefore needs no undoing: the agents drop what they staged, and the holds end.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress

from msgspec.structs import replace

from swarmpy.api.volumes import catalog
from swarmpy.api.volumes.moves import Emit
from swarmpy.model.commands import ForgetVolume, RecordVolume, UseReplica
from swarmpy.model.compression import Decompressor
from swarmpy.model.errors import (
    AlreadyExists,
    ClusterError,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    Unavailable,
)
from swarmpy.model.ids import SHORT_ID_LENGTH
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Node
from swarmpy.model.streams import volumes as vs
from swarmpy.plan.nodes.status import is_active, is_reachable
from swarmpy.plan.volume_lifecycle.moves import services_needing
from swarmpy.plan.volumes import replicas
from swarmpy.plan.volumes.affinity import shared_by
from swarmpy.plan.volumes.copies import is_replaceable, is_superseded, occupied_message
from swarmpy.plan.volumes.mounts import in_use_advice, is_moving, node_name, tasks_using
from swarmpy.ports import ControlPlane, Stream
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import open_call
from swarmpy.streams.kept_data import Kept, keep_volumes
from swarmpy.streams.replacement import Part, Replacement
from swarmpy.streams.volume_copy import Progress, expect, find_volumes, open_import, read_archive
from swarmpy.streams.volume_lease import Lease
from swarmpy.streams.volume_move import running_slots

PROGRESS_INTERVAL = 0.2
"""Minimum seconds between events with a byte count."""
WITHHELD_BYTES = 1 << 17
"""The number of bytes at the end of an export that are sent only if the export has succeeded. They cover
tar's end marker and padding, so that a failed export cannot be mistaken for a complete archive.
"""

Write = Callable[[bytes], Awaitable[None]]


class VolumeOperations:
    """Runs operations for one request. All methods raise ClusterError."""

    def __init__(self, control: ControlPlane, new_id: Callable[[], str], emit: Emit) -> None:
        self._control = control
        self._new_id = new_id
        self._emit = emit

    async def export(
        self, name: str, node: Node, write: Write, *, stop: bool, room: int | None = None
    ) -> None:
        """Pass the volume's tar archive to `write`, unless the volume is larger than `room` bytes."""
        volume = await catalog.fetch(self._control, node, name)
        tail = bytearray()
        _check_not_dormant(await self._control.read_state(), name, node)
        vs.check_access(volume)
        if room is not None and (size := volume.size or 0) > room:
            raise FailedPrecondition(
                f"volume {name} has {-(-size >> 20):,} MiB and the destination has {room >> 20:,} MiB free: "
                "free some space, or export to a compressed file"
            )
        state = await self._control.read_state()
        if stop:
            check_can_restart(state, name, node)
        if (record := state.volume_on(name, node.id)) is not None and record.moved_to:
            moved = f"volume {name} was moved to node {node_name(state, record.moved_to)}"
            await self._emit({"warning": f"{moved}: this is the old copy on {node.hostname}"})

        lease = self._lease((name,), [node], "an export") if stop else None

        async def write_delayed(data: bytes) -> None:
            if lease is not None:
                lease.check()
            tail.extend(data)
            if len(tail) > WITHHELD_BYTES:
                await write(bytes(tail[:-WITHHELD_BYTES]))
                del tail[:-WITHHELD_BYTES]

        async with AsyncExitStack() as stack:
            if lease is not None:
                await self._hold(stack, lease, (name,), node)
            elif any(container.running for container in volume.containers):
                warning = f"volume {name} is in use, so the archive may be inconsistent; --stop prevents that"
                await self._emit({"warning": warning})
            await self._say(f"Exporting volume {name} from {node.hostname}")
            with self._reporting(volume) as progress:
                params = vs.VolumeParams(name=name, idle=stop)
                await read_archive(self._control.open_stream, node, params, write_delayed, progress)
            if lease is not None:
                await lease.confirm()
        await write(bytes(tail))

    async def import_(
        self,
        params: vs.ImportParams,
        node: Node,
        archive: AsyncIterator[bytes],
        *,
        stop: bool,
        snapshot: bool = True,
    ) -> Kept:
        """Fill a volume from a tar archive, which may be compressed. Tasks stop only once it is staged."""
        state = await self._control.read_state()
        _check_replaceable(state, params.name, node, stop=stop)
        is_old = is_replaceable(state, params.name, node.id)
        params = replace(params, overwrite=params.overwrite or is_old)
        keeps = params.overwrite and snapshot
        operation = Replacement(
            self._control, self._control.open_stream, self._new_id(), "an import", keeps=keeps
        )
        staging = self._staged(params, node, archive, stop=stop)
        try:
            await operation.replace([Part(params.name, node, staging, is_old_copy=is_old)])
        except ClusterError as error:
            if not operation.written:
                raise
            outcome = f"{error.message}; the volume is either unchanged or wholly imported: import it again"
            raise type(error)(". ".join([outcome, *operation.kept.notes])) from None
        return operation.kept

    @asynccontextmanager
    async def _staged(
        self, params: vs.ImportParams, node: Node, archive: AsyncIterator[bytes], *, stop: bool
    ) -> AsyncIterator[Stream]:
        async with AsyncExitStack() as stack:
            try:
                staged = await stack.enter_async_context(open_import(self._control.open_stream, node, params))
            except AlreadyExists:
                raise AlreadyExists(occupied_message(node.hostname, [params.name], draining=False)) from None
            async for data in _decompressed(archive):
                await staged.write(data)
            stream = await staged.finish()
            _check_replaceable(await self._control.read_state(), params.name, node, stop=stop)
            yield stream

    async def remove(self, name: str, node: Node, *, force: bool = False, snapshot: bool = True) -> Kept:
        """Remove a volume that no task uses, and its record. Data that exists nowhere else needs `force`."""
        state = await self._control.read_state()
        _check_removable(state, name, node, force=force)
        may_remove = force or is_superseded(state, state.volume_on(name, node.id))
        if not may_remove:
            for volume in await find_volumes(self._control.open_stream, node, name, survey=(name,)):
                _check_no_data(state, volume, node)
                may_remove = True
        lease = self._lease((name,), [node], "its removal")
        async with lease.held():
            kept = await self.keep_removed(name, node) if force and snapshot else Kept()
            try:
                await self._delete(name, node, may_remove=may_remove)
            except NotFound:
                if state.volume_on(name, node.id) is None:  # otherwise only the record was left
                    raise
            await self._control.submit(ForgetVolume(name=name, node_id=node.id, holder=lease.holder))
        return kept

    async def keep_removed(self, name: str, node: Node) -> Kept:
        """Try to take a snapshot of a volume that no task uses, and that is about to be removed."""
        return await keep_volumes(self._control, self._control.open_stream, node, (name,), "removed")

    async def _delete(self, name: str, node: Node, *, may_remove: bool) -> None:
        """Remove the volume from the node if `may_remove`, or else raise Unavailable or NotFound.

        `may_remove` is false if the node did not list the volume, so that it could not be checked for data.
        The volume may exist all the same, because the Engine's list leaves out the volumes of a failing
        plugin.
        """
        if may_remove:
            params = vs.RemoveParams(name=name)
            async with open_call(self._control.open_stream, node, vs.REMOVE, params) as stream:
                await expect(stream, "end")
        elif await find_volumes(self._control.open_stream, node, name):
            raise Unavailable(f"node {node.hostname} did not list volume {name} at first: try again")
        else:
            raise NotFound(f"volume {name} not found on node {node.hostname}")

    async def use(self, name: str, node: Node) -> None:
        """Make the node's copy of the volume the current one.

        Tasks in slot 1 that use another copy restart on this one. If the volume is shared, the tasks of all
        slots do.
        """
        state = await self._control.read_state()
        if replicas.active(state, name) or replicas.is_dormant(state, name, node.id):
            await self._control.submit(UseReplica(name=name, node_id=node.id, secret=self._new_id()))
            return
        await catalog.fetch(self._control, node, name)
        state = await self._control.read_state()
        if any(map(is_moving, state.volumes_named(name))):
            raise FailedPrecondition(f"volume {name} is being moved: try again when that has finished")
        copies = [item for item in state.volumes_named(name) if item.users]
        first = [item for item in copies if any(user.slot == 1 for user in item.users)]
        stopping = first if first and name not in shared_by(state.services) else copies
        current = (state.nodes.get(item.node_id) for item in stopping)
        others = [item for item in current if item is not None and is_reachable(item) and item.id != node.id]
        async with self._lease((name,), others, "a change to another copy").held():
            await self._control.submit(RecordVolume(name=name, node_id=node.id))

    # ------------------------------------------------------------ steps

    def _lease(self, names: tuple[str, ...], nodes: list[Node], reason: str) -> Lease:
        return Lease(self._control, self._new_id(), names, nodes, reason)

    async def _say(self, message: str) -> None:
        await self._emit({"message": message})

    async def _hold(self, stack: AsyncExitStack, lease: Lease, names: tuple[str, ...], node: Node) -> None:
        """Stop the volumes' tasks until `stack` closes."""
        running = running_slots(await self._control.read_state(), names, node.id)
        if running:
            await self._say(f"Stopping {', '.join(running)} on {node.hostname}")
        await stack.enter_async_context(lease.held())

    @contextmanager
    def _reporting(self, volume: vs.LocalVolume) -> Iterator[Progress]:
        """Emit the byte counts that the block reports, at most one per `PROGRESS_INTERVAL`."""
        counts = deque[int](maxlen=1)

        async def report() -> None:
            while True:
                await asyncio.sleep(PROGRESS_INTERVAL)
                if counts:
                    with suppress(ConnectionError):  # the block's own writes will fail too
                        await self._emit({"volume": volume.name, "bytes": counts.pop(), "total": volume.size})

        reporter = asyncio.create_task(report(), name="volume-progress")
        try:
            yield counts.append
        finally:
            reporter.cancel()


async def _decompressed(archive: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    decompressor = Decompressor()
    data = None
    while data != b"":
        data = await anext(archive, b"")
        chunks = decompressor.feed(data)
        try:
            for chunk in chunks:
                yield chunk
                await asyncio.sleep(0)  # little input can be much work, which must not delay heartbeats
        except ValueError as error:
            raise InvalidArgument(f"cannot extract the archive: {error}") from None


def _check_not_dormant(state: ClusterState, name: str, node: Node) -> None:
    if replicas.is_dormant(state, name, node.id):
        raise FailedPrecondition(
            f"node {node.hostname} does not serve the replicated volume {name}: see 'swarmpy volume ls'"
        )


def _check_unused(state: ClusterState, name: str, node: Node, advice: str = "") -> None:
    if tasks := tasks_using(state, name, node.id):
        advice = advice or in_use_advice(state, tasks[0])
        raise FailedPrecondition(
            f"volume {name} on node {node.hostname} is in use by task {tasks[0].name}: {advice}"
        )


def _check_removable(state: ClusterState, name: str, node: Node, *, force: bool) -> None:
    if not is_reachable(state.nodes.get(node.id)):
        forget = f", or use --force --node {node.hostname} to make the cluster forget the volume"
        raise Unavailable(
            f"node {node.hostname} is down, so volume {name} cannot be removed: start the node"
            + (forget if state.volume_on(name, node.id) else "")
        )
    _check_unused(state, name, node)
    if not force:
        _check_not_needed(state, name, node, "--force")


def check_deletion(state: ClusterState, volume: vs.LocalVolume, node: Node, *, force: bool) -> None:
    """Check a volume deletion through Docker's API as `remove` would. Raises ClusterError.

    Unlike in `remove`, `force` does not allow deleting the data of an existing service. In Docker's API, it
    usually means only that a missing volume is no error.
    """
    if node.id in replicas.copy_nodes(state, volume.name):
        raise FailedPrecondition(f"volume {volume.name} is replicated: remove it with 'swarmpy volume rm'")
    record = state.volume_on(volume.name, node.id)
    if record is not None and (record.hold or record.restore or is_moving(record)):
        raise FailedPrecondition(f"volume {volume.name} is being copied: try again when that has finished")
    _check_unused(state, volume.name, node)
    remove = f"'swarmpy volume rm --force --node {node.hostname} {volume.name}'"
    _check_not_needed(state, volume.name, node, remove)
    if not force and not is_superseded(state, record):
        _check_no_data(state, volume, node)


def _check_not_needed(state: ClusterState, name: str, node: Node, forced: str) -> None:
    if services := services_needing(state, name, node.id):
        raise FailedPrecondition(
            f"volume {name} on node {node.hostname} holds the data of service {', '.join(services)}: remove "
            f"the service or its mount first, or use {forced} to delete that data"
        )
    for run in state.snapshots:
        if (name, node.id) in run.local_keys and is_superseded(state, state.volume_on(name, node.id)):
            raise FailedPrecondition(
                f"volume {name} on node {node.hostname} has the only copy of snapshot "
                f"{run.id[:SHORT_ID_LENGTH]}: wait until that is stored or expires, or use {forced} "
                "to delete both"
            )


def _check_no_data(state: ClusterState, volume: vs.LocalVolume, node: Node) -> None:
    """Raise FailedPrecondition if removing the volume could delete data.

    Removing a local volume with a device, such as a bound directory or a share, deletes no data.
    """
    if volume.empty or (volume.driver == "local" and not volume.on_disk):
        return
    record = state.volume_on(volume.name, node.id)
    why = "may exist nowhere else"
    if record is not None and record.moved_to:
        why += f", because the copy on node {node_name(state, record.moved_to)} is not available"
    elif record is not None and record.left_by and not record.users:
        why = f"{record.left_by[0].name} left behind, and that exists nowhere else"
    raise FailedPrecondition(
        f"volume {volume.name} on node {node.hostname} holds data that {why}: save it with `swarmpy volume "
        "export`, or use --force to delete it"
    )


def check_can_restart(state: ClusterState, name: str, node: Node) -> None:
    """Refuse to stop tasks whose replacements would wait for as long as the node is paused."""
    live = [task for task in tasks_using(state, name, node.id) if task.desired <= TaskState.RUNNING]
    if live and not is_active(state.nodes.get(node.id)):
        raise FailedPrecondition(
            f"node {node.hostname} accepts no new tasks, so {live[0].name} could not start again once "
            "it is stopped: set the node to active first"
        )


def _check_replaceable(state: ClusterState, name: str, node: Node, *, stop: bool) -> None:
    replicas.check_import(state, name, node.id)
    if stop:
        check_can_restart(state, name, node)
    else:
        _check_unused(state, name, node, "use --stop to stop it while the content is replaced")
