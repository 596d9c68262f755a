"""Moves, exports, imports and removals of volumes.

Data always goes to staging space first, and the source of a move is only read. An operation that is
interrupted therefore needs no undoing: the agents drop what they staged, and the holds end.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from typing import Any

from swarmpy.api.volumes import catalog
from swarmpy.api.volumes.lease import Lease
from swarmpy.model.commands import ForgetVolume, RecordVolume, ReleaseVolume
from swarmpy.model.compression import Decompressor
from swarmpy.model.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound, Unavailable
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Node
from swarmpy.model.streams import volumes as vs
from swarmpy.plan import features
from swarmpy.plan.nodes.status import is_active, is_reachable
from swarmpy.plan.volumes import check_move, drain_moves, services_needing, volumes_moving_with
from swarmpy.plan.volumes.copies import occupied_message
from swarmpy.plan.volumes.mounts import node_name, tasks_using
from swarmpy.ports import ControlPlane
from swarmpy.state.snapshot import ClusterState
from swarmpy.streams.volume_copy import Progress, expect, open_copy, open_import, read_archive

PROGRESS_INTERVAL = 0.2
"""Minimum seconds between events with a byte count."""
START_TIMEOUT = 60.0
"""Seconds that a move waits for the tasks to run on the target before it ends with a warning."""
WITHHELD_BYTES = 1 << 17
"""The end of an export that is sent only on success. It covers tar's end marker and padding, so that a failed
export cannot pass for a complete archive.
"""

Emit = Callable[[dict[str, Any]], Awaitable[None]]
"""Receives progress events, as documented for the API."""
Write = Callable[[bytes], Awaitable[None]]


class VolumeOperations:
    """Runs operations for one request. All methods raise ClusterError."""

    def __init__(self, control: ControlPlane, new_id: Callable[[], str], emit: Emit) -> None:
        self._control, self._new_id, self._emit = control, new_id, emit

    async def move(
        self, name: str, source: Node, target: Node, *, overwrite: bool = False, draining: bool = False
    ) -> None:
        """Move a volume and all others that its tasks use. `draining` selects the advice in errors."""
        state = await self._control.read_state()
        check_move(state, name, source.id, target.id)
        names = volumes_moving_with(state, name, source.id)
        volumes = [await catalog.fetch(self._control, source, item) for item in names]
        for volume in volumes:
            vs.check_access(volume)
        lease = self._lease(
            names, [source, target], f"a move from node {source.hostname} to {target.hostname}"
        )
        async with AsyncExitStack() as stack:
            # The target makes its checks before any task is stopped.
            copies, occupied = {}, []
            for item in volumes:
                progress = stack.enter_context(self._reporting(item))
                opening = open_copy(
                    self._control.open_stream, source, target, item, overwrite=overwrite, progress=progress
                )
                try:
                    copies[item.name] = await stack.enter_async_context(opening)
                except AlreadyExists:
                    occupied.append(item.name)
            if occupied:
                raise AlreadyExists(occupied_message(state, occupied, target.id, draining=draining))
            for copied, copy in copies.items():
                await self._say(f"Copying volume {copied} from {source.hostname} to {target.hostname}")
                await copy.precopy()
            running = await self._hold(stack, lease, names, source)
            for copy in copies.values():
                await copy.finish()
            await lease.confirm()
            for copy in copies.values():
                await copy.commit()
            moved = ReleaseVolume(names=names, node_id=source.id, holder=lease.holder, moved_to=target.id)
            await self._control.submit(moved)
        await self._wait_running(names, target, running)
        await self._say(
            f"Moved volume {', '.join(names)} to {target.hostname}; the old copy remains on {source.hostname}"
        )

    async def move_all(self, source: Node) -> None:
        """Move the volumes that replicated services use off a node, one group at a time."""
        while moves := drain_moves(state := await self._control.read_state(), source.id):
            names, target = moves[0][0], state.nodes[moves[0][1]]
            await self.move(names[0], source, target, draining=True)

    async def export(
        self, name: str, node: Node, write: Write, *, stop: bool, room: int | None = None
    ) -> None:
        """Pass the volume's tar archive to `write`, unless the volume is larger than `room` bytes."""
        volume, tail = await catalog.fetch(self._control, node, name), bytearray()
        vs.check_access(volume)
        if room is not None and (size := volume.size or 0) > room:
            raise FailedPrecondition(
                f"volume {name} has {-(-size >> 20):,} MiB and the destination has {room >> 20:,} MiB free: "
                "free some space, or export to a compressed file"
            )
        state = await self._control.read_state()
        if stop:
            _check_can_restart(state, name, node)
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
        self, params: vs.ImportParams, node: Node, archive: AsyncIterator[bytes], *, stop: bool
    ) -> None:
        """Fill a volume from a tar archive, which may be compressed. Tasks stop only once it is staged."""
        features.require(state := await self._control.read_state(), [features.VOLUMES])
        _check_replaceable(state, params.name, node, stop=stop)
        async with AsyncExitStack() as stack:
            try:
                staged = await stack.enter_async_context(open_import(self._control.open_stream, node, params))
            except AlreadyExists:
                raise AlreadyExists(occupied_message(state, [params.name], node.id, draining=False)) from None
            async for data in _decompressed(archive):
                await staged.write(data)
            await staged.finish()
            _check_replaceable(await self._control.read_state(), params.name, node, stop=stop)
            await stack.enter_async_context(self._lease((params.name,), [node], "an import").held())
            await staged.commit()
            await self._control.submit(RecordVolume(name=params.name, node_id=node.id))

    async def remove(self, name: str, node: Node, *, force: bool = False) -> None:
        """Remove a volume that no task uses, and its record. A service's current data needs `force`."""
        state = await self._control.read_state()
        _check_removable(state, name, node, force=force)
        lease = self._lease((name,), [node], "its removal")
        async with lease.held(), self._control.open_stream(node, vs.REMOVE, {"name": name}) as stream:
            try:
                await expect(stream, "end")
            except NotFound:
                if state.volume_on(name, node.id) is None:  # otherwise only the record was left
                    raise
            await self._control.submit(ForgetVolume(name=name, node_id=node.id, holder=lease.holder))

    # ------------------------------------------------------------ steps

    def _lease(self, names: tuple[str, ...], nodes: list[Node], reason: str) -> Lease:
        return Lease(self._control, self._new_id(), names, nodes, reason)

    async def _say(self, message: str) -> None:
        await self._emit({"message": message})

    async def _hold(self, stack: AsyncExitStack, lease: Lease, names: tuple[str, ...], node: Node) -> int:
        """Stop the volumes' tasks until `stack` closes, and return how many were running."""
        running = _running_tasks(await self._control.read_state(), names, node)
        if running:
            await self._say(f"Stopping {', '.join(running)} on {node.hostname}")
        await stack.enter_async_context(lease.held())
        return len(running)

    @contextmanager
    def _reporting(self, volume: vs.LocalVolume) -> Iterator[Progress]:
        """Emit the byte counts that the block reports, at most one per `PROGRESS_INTERVAL`."""
        counts = deque[int](maxlen=1)

        async def report() -> None:
            while True:
                await asyncio.sleep(PROGRESS_INTERVAL)
                if counts:
                    with suppress(ConnectionError):  # the block learns of that itself
                        await self._emit({"volume": volume.name, "bytes": counts.pop(), "total": volume.size})

        reporter = asyncio.create_task(report(), name="volume-progress")
        try:
            yield counts.append
        finally:
            reporter.cancel()

    async def _wait_running(self, names: tuple[str, ...], node: Node, count: int) -> None:
        if not count:
            return
        await self._say(f"Starting the tasks on {node.hostname}")
        with suppress(TimeoutError, Unavailable):  # the move itself is committed
            async with asyncio.timeout(START_TIMEOUT):
                state = await self._control.read_state()
                while len(_running_tasks(state, names, node)) < count:
                    state = await self._control.wait_changed(state.version)
                return
        await self._emit(
            {"warning": f"the tasks are not running on {node.hostname} yet: see `swarmpy service ps`"}
        )


def _running_tasks(state: ClusterState, names: tuple[str, ...], node: Node) -> list[str]:
    """Return SERVICE.SLOT for each running task that mounts one of the node's volumes."""
    tasks = (task for name in names for task in tasks_using(state, name, node.id))
    return sorted({task.name.rpartition(".")[0] for task in tasks if task.status.state is TaskState.RUNNING})


async def _decompressed(archive: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    decompressor, data = Decompressor(), None
    while data != b"":
        chunks = decompressor.feed(data := await anext(archive, b""))
        try:
            for chunk in chunks:
                yield chunk
                await asyncio.sleep(0)  # little input can be much work, which must not delay heartbeats
        except ValueError as error:
            raise InvalidArgument(f"cannot extract the archive: {error}") from None


def _check_unused(state: ClusterState, name: str, node: Node, advice: str) -> None:
    if tasks := tasks_using(state, name, node.id):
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
    _check_unused(state, name, node, "remove the service or its mount first")
    if not force and (services := services_needing(state, name, node.id)):
        raise FailedPrecondition(
            f"volume {name} on node {node.hostname} holds the data of service {', '.join(services)}: remove "
            "the service or its mount first, or use --force to delete that data"
        )


def _check_can_restart(state: ClusterState, name: str, node: Node) -> None:
    """Refuse to stop tasks whose replacements would wait for as long as the node is paused."""
    live = [task for task in tasks_using(state, name, node.id) if task.desired <= TaskState.RUNNING]
    if live and not is_active(state.nodes.get(node.id)):
        raise FailedPrecondition(
            f"node {node.hostname} accepts no new tasks, so {live[0].name} could not start again after "
            "--stop: set the node to active first"
        )


def _check_replaceable(state: ClusterState, name: str, node: Node, *, stop: bool) -> None:
    if stop:
        _check_can_restart(state, name, node)
    else:
        _check_unused(state, name, node, "use --stop to stop it while the content is replaced")
