"""The steps of a volume move, as the leader runs them.

The source is only read, and one Raft entry hands its tasks to the target. Until then, any failure leaves the
data where it was.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from functools import partial

from msgspec.structs import replace

from swarmpy.model.commands import ReleaseVolume
from swarmpy.model.errors import AlreadyExists, ClusterError, FailedPrecondition, NotFound, Unavailable
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import MovePhase, Node, Task, VolumeMove
from swarmpy.model.streams import volumes as vs
from swarmpy.model.streams.images import PREPARE, PrepareParams, image_copy_key
from swarmpy.plan.agent.tasks.container import engine_image
from swarmpy.plan.images import successors
from swarmpy.plan.nodes import sickness
from swarmpy.plan.volume_lifecycle.moves import check_move, volumes_moving_with
from swarmpy.plan.volumes.copies import occupied_message
from swarmpy.plan.volumes.mounts import tasks_using
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams import old_copies
from swarmpy.streams.calls import OpenStream, open_call
from swarmpy.streams.keep_alive import next_message
from swarmpy.streams.kept_data import Control, Kept
from swarmpy.streams.volume_copy import VolumeCopy, expect, find_volumes, open_copy
from swarmpy.streams.volume_lease import Lease

logger = logging.getLogger(__name__)

REPORT_INTERVAL = 1.0
"""Seconds between reports of the byte count. On the leader, each is a Raft entry."""
START_TIMEOUT = 60.0
"""Seconds that a move waits for the tasks to run on the target."""


class Move:
    """One attempt to move the volume `name`, and all others that its tasks use. `report` gets the progress,
    and can end the attempt by raising ClusterError.
    """

    def __init__(
        self,
        control: Control,
        open_stream: OpenStream,
        move: VolumeMove,
        report: Callable[[VolumeMove], Awaitable[object]],
    ) -> None:
        self._control = control
        self._open_stream = open_stream
        self._report = report
        self.status = move
        self._copied: dict[str, int] = {}

    async def run(self, name: str, source_id: str, holder: str) -> None:
        """Carry the move out. Raises ClusterError."""
        state = await self._control.read_state()
        check_move(state, name, source_id, self.status.target)
        if source_id not in state.nodes:
            raise NotFound(f"node {source_id} not found")
        source = state.nodes[source_id]
        target = state.nodes[self.status.target]
        names = volumes_moving_with(state, name, source_id)
        reason = f"a move from node {source.hostname} to {target.hostname}"
        lease = Lease(self._control, holder, names, [source, target], reason)
        async with AsyncExitStack() as stack:
            old = await self._old_copies(state, names, source, target)
            copies = await self._open_copies(stack, names, old, source, target)
            await self._prepare_images(names, source, target)
            await self._enter("copying")
            reporter = asyncio.create_task(self._report_counts(), name="move-progress")
            stack.callback(reporter.cancel)
            for copy in copies:
                await copy.precopy()
            kept = Kept()
            if old and not self.status.skips_snapshot:  # while the tasks still run
                kept = await old_copies.store(self._control, self._open_stream, target, old)
            if kept.notes:
                for copy in copies:
                    await copy.precopy()
            await self._prepare_images(names, source, target)  # a service may have changed during the copy
            _check_target(state, await self._control.read_state(), old, target)
            await self._enter("stopping")
            await stack.enter_async_context(lease.held())
            await self._enter("finishing")
            for copy in copies:
                await copy.finish()
            if self.status.overwrite and not self.status.skips_snapshot:
                await lease.keep_replaced(self._open_stream, target, old)
            if kept.errors:
                await lease.confirm()
                await old_copies.rename_unstored(self._control, self._open_stream, target, kept)
            await self._enter("committing")
            await lease.confirm()
            for copy in copies:
                await copy.commit()
            await self._mark(names, source, target)
            await self._control.submit(
                ReleaseVolume(
                    names=names, node_id=source.id, holder=holder, moved_to=target.id, move=self.status.id
                )
            )

    async def _old_copies(
        self, state: ClusterState, names: tuple[str, ...], source: Node, target: Node
    ) -> list[str]:
        """Return the volumes among `names` of which the target has an old copy."""
        users = {user for name in names if (one := state.volume_on(name, source.id)) for user in one.users}
        return [
            name for name in names if await old_copies.is_on(self._open_stream, state, target, name, users)
        ]

    async def _open_copies(
        self, stack: AsyncExitStack, names: tuple[str, ...], old: list[str], source: Node, target: Node
    ) -> list[VolumeCopy]:
        """Open a copy of each volume, so that the target makes its checks before any task is stopped."""
        copies = []
        occupied = []
        total = 0
        for name in names:
            if not (found := await find_volumes(self._open_stream, source, name, sizes=True)):
                raise NotFound(f"volume {name} not found on node {source.hostname}")
            total += found[0].size or 0
            overwrite = self.status.overwrite or name in old
            progress = partial(self._copied.__setitem__, name)
            opening = open_copy(
                self._open_stream, source, target, found[0], overwrite=overwrite, progress=progress
            )
            try:
                copies.append(await stack.enter_async_context(opening))
            except AlreadyExists:
                occupied.append(name)
        if occupied:
            draining = not self.status.requested
            raise AlreadyExists(occupied_message(target.hostname, occupied, draining=draining))
        self.status = replace(self.status, total=total, fallback=max(copy.fallback for copy in copies))
        return copies

    async def _prepare_images(self, names: tuple[str, ...], source: Node, target: Node) -> None:
        """Have the target get the images of the tasks that the move will stop."""
        state = await self._control.read_state()
        tasks = (task for name in names for task in successors(state, name, source.id))
        for task in {image_copy_key(one.service_id, one.template): one for one in tasks}.values():
            try:
                await prepare_image(self._open_stream, target, task)
            except (FailedPrecondition, ValueError) as error:
                raise FailedPrecondition(
                    f"service {task.service_name} stays on node {source.hostname}, because the target cannot "
                    f"get its image ({error}). If its registry login has expired, log in and run 'swarmpy "
                    f"service update --with-registry-auth {task.service_name}'"
                ) from None

    async def _enter(self, phase: MovePhase) -> None:
        self._copied.clear()
        self.status = replace(self.status, phase=phase, copied=0)
        await self._report(self.status)

    async def _report_counts(self) -> None:
        while True:
            await asyncio.sleep(REPORT_INTERVAL)
            if (copied := sum(self._copied.values())) > self.status.copied:
                self.status = replace(self.status, copied=copied)
                with suppress(ClusterError):  # the next phase fails for the same reason
                    await self._report(self.status)

    async def _mark(self, names: tuple[str, ...], source: Node, target: Node) -> None:
        """Record the move in the volumes' marks on both nodes.

        The marks are needed if the cluster is restored from a backup from before the move. If the move fails
        after all, the next task that starts on the source marks its volumes again.
        """
        state = await self._control.read_state()
        writes = []
        for volume in filter(None, (state.volume_on(name, source.id) for name in names)):
            arrived = vs.Mark(at=state.at, node=target.id, users=volume.users)
            left = replace(arrived, node=source.id, moved_to=target.id, moved_to_name=target.hostname)
            writes += [
                self._write_mark(source, volume.name, left),
                self._write_mark(target, volume.name, arrived),
            ]
        await asyncio.gather(*writes)

    async def _write_mark(self, node: Node, name: str, mark: vs.Mark) -> None:
        params = vs.MarkParams(name=name, mark=mark)
        try:
            async with open_call(self._open_stream, node, vs.MARK, params) as stream:
                await expect(stream, "end")
        except ClusterError as error:  # a full disk must not keep a volume from being moved off it
            logger.warning("cannot mark a volume: volume=%s node=%s error=%s", name, node.hostname, error)


def _check_target(before: ClusterState, now: ClusterState, old: list[str], target: Node) -> None:
    """Raise Unavailable if the target has become unhealthy, or one of its old copies has come into use."""
    if problem := sickness.describe(now.nodes.get(target.id)):
        raise Unavailable(f"{problem}: repair it, or choose another node")
    for name in old:
        if before.volume_on(name, target.id) != now.volume_on(name, target.id):
            raise Unavailable(f"volume {name} on node {target.hostname} was used during the copy: try again")


async def prepare_image(
    open_stream: OpenStream, node: Node, task: Task, *, standby: bool = False, check_only: bool = False
) -> None:
    """Have the node get the image of a task that it may be given. Raises ClusterError or ValueError."""
    image = engine_image(task.view.container, node.description.architecture)
    key = image_copy_key(task.service_id, task.template)
    params = PrepareParams(image=image, auth=task.auth, copy_key=key, standby=standby, check_only=check_only)
    async with open_call(open_stream, node, PREPARE, params) as stream:
        while not await next_message(stream):
            pass


def running_slots(state: ClusterState, names: tuple[str, ...], node_id: str) -> list[str]:
    """Return SERVICE.SLOT for each running task that mounts one of the node's volumes."""
    tasks = (task for name in names for task in tasks_using(state, name, node_id))
    return sorted({task.name.rpartition(".")[0] for task in tasks if task.status.state is TaskState.RUNNING})


async def wait_running(control: Control, names: tuple[str, ...], node_id: str, count: int) -> bool:
    """Return whether `count` tasks run on the node's volumes within `START_TIMEOUT`."""
    with suppress(TimeoutError, Unavailable):
        async with asyncio.timeout(START_TIMEOUT):
            state = await control.read_state()
            while len(running_slots(state, names, node_id)) < count:
                state = await control.wait_changed(state.version, timeout=START_TIMEOUT)
            return True
    return False
