"""Takes the steps of checkpoints on a node, in an order that a crash at any point leaves repeatable.

A copy counts only while its record says that it is complete. A restore first records which data it replaces,
so that a second attempt can tell whether the first got that far. Once one volume is back, all must follow.
"""

import asyncio
from contextlib import AsyncExitStack, suppress
from functools import partial
from weakref import WeakValueDictionary

from msgspec.structs import replace

from swarmpy.agent.local_state import LocalState
from swarmpy.features.checkpoints.agent.trial import UNWATCHED, Trial
from swarmpy.features.checkpoints.port import CheckpointPorts
from swarmpy.model.errors import FailedPrecondition, Unavailable
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.streams.checkpoints import Step
from swarmpy.model.streams.snapshots import CopyRecord
from swarmpy.model.streams.volumes import LocalVolume, Pass, check_access
from swarmpy.ports import EngineError, VolumeError, Volumes
from swarmpy.streams.volume_copy import copy_ahead

MAX_BYTES_PER_SECOND = 1 << 30
"""A volume that could not be verified in time even at this speed is not copied at all."""
REHEARSAL_SHARE = 2 / 3
"""The part of the time limit within which a verification must end while the old task still serves."""
TOO_SLOW = "completing it would make held requests time out (see the route option hold-timeout)"


class StepRunner:
    """Takes one step at a time for each volume. It adds and removes the `trials`."""

    def __init__(
        self, ports: CheckpointPorts, volumes: Volumes, state: LocalState, trials: dict[int, Trial]
    ) -> None:
        self._copies = ports.copies
        self._monitor = ports.monitor
        self._volumes = volumes
        self._state = state
        self._trials = trials
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def run(self, step: Step) -> str:
        """Take a step, and return why it was refused, or "". After an error it has to be tried again."""
        async with AsyncExitStack() as locks:
            for name in sorted(set(step.volumes)):
                await locks.enter_async_context(self._locks.setdefault(name, asyncio.Lock()))
            volumes = await self._find(step)
            if step.action == "discard":
                await self._discard(step, volumes)
                return ""
            if len(volumes) < len(step.volumes):
                return "the volume has disappeared from its node"
            if not all(volume.on_disk for volume in volumes):
                raise Unavailable("the volume's files are not mounted")
            if step.action == "restore":
                return await self._restore(step, volumes)
            try:
                if step.action == "precopy":
                    await self._precopy(step, volumes)
                else:
                    await self._complete(step, volumes)
            except TimeoutError:
                return TOO_SLOW
            except (VolumeError, FailedPrecondition) as error:
                return str(error)
            return ""

    async def _find(self, step: Step) -> list[LocalVolume]:
        return [volume for volume in await self._volumes.find() if volume.name in step.volumes]

    async def _require_idle(self, step: Step) -> None:
        for volume in await self._find(step):
            check_access(volume, idle=True)

    async def _end_trial(self, number: int) -> None:
        if trial := self._trials.pop(number, None):
            await trial.end()

    # ---- copying

    async def _precopy(self, step: Step, volumes: list[LocalVolume]) -> None:
        """Copy while the old task serves, and find out whether the rest can be done in time."""
        for volume in volumes:
            record = await self._copies.read(volume)
            if record and record.number == step.number and record.state != "copying":
                return  # a late request from an earlier leader
            if obstacle := await self._volumes.check_incremental(volume):
                raise VolumeError(obstacle)
        volumes = [replace(volume, size=await self._volumes.size(volume)) for volume in volumes]
        if sum(volume.size or 0 for volume in volumes) > step.seconds * MAX_BYTES_PER_SECOND:
            raise TimeoutError
        await self._copies.check_room(volumes, step.threshold)
        for volume in volumes:
            await self._invalidate(volume, step.number)
            await copy_ahead(partial(self._copies.update, volume))
        async with asyncio.timeout(step.seconds * REHEARSAL_SHARE):
            for volume in volumes:
                with suppress(VolumeError):  # files may change or vanish meanwhile
                    await self._copies.update(volume, Pass.VERIFY)

    async def _complete(self, step: Step, volumes: list[LocalVolume]) -> None:
        """Make the copies exact. The watch begins first, so that it misses no write that they lack."""
        local = self._state.tasks.get(step.task)
        if local is None or local.assigned.desired >= TaskState.RUNNING:
            raise Unavailable("the new task does not wait for the copy")
        await self._end_trial(step.number)
        self._trials[step.number] = Trial(local.assigned.service_id, await self._monitor(step.volumes))
        await self._require_idle(step)
        for volume in volumes:
            await self._invalidate(volume, step.number)
        async with asyncio.timeout(step.seconds):
            for volume in volumes:
                await self._copies.update(volume, Pass.DIFFERENCE)
                await self._copies.update(volume, Pass.VERIFY)
        await self._require_idle(step)
        local = self._state.tasks.get(step.task)
        if local is None or local.assigned.desired >= TaskState.RUNNING:
            raise Unavailable("the new task has not waited for the copy")
        for volume in volumes:
            await self._copies.write(volume, CopyRecord(number=step.number, state="complete"))

    async def _invalidate(self, volume: LocalVolume, number: int) -> None:
        """Record that the copy is about to change. What an abandoned restore has replaced is saved first."""
        record = await self._copies.read(volume)
        if record is not None and record.number > number:
            raise VolumeError("a later update has a copy already")
        was_abandoned = record is not None and record.state == "restoring" and volume.on_disk
        if record is not None and was_abandoned and await self._is_back(volume, record.suffix):
            await self._copies.set_aside(volume, volume.name + record.suffix)
        await self._copies.write(volume, CopyRecord(number=number, state="copying"))

    async def _discard(self, step: Step, volumes: list[LocalVolume]) -> None:
        await self._end_trial(step.number)
        for volume in volumes:
            record = await self._copies.read(volume)
            if record is not None and record.number == step.number:
                if record.state == "restoring":
                    await self._invalidate(volume, step.number)
                await self._copies.forget(volume)
            if record is None or record.number == step.number:
                await self._copies.remove(volume)

    # ---- restoring

    async def _restore(self, step: Step, volumes: list[LocalVolume]) -> str:
        remaining = [volume for volume in volumes if not await self._is_back(volume, step.suffix)]
        if len(remaining) == len(volumes):
            first = remaining.pop(0)
            try:
                refusal = await self._objection(step, volumes)
                if not refusal:
                    await self._put_back(step, first)
            except (VolumeError, EngineError, FailedPrecondition) as error:
                if await self._is_back(first, step.suffix):
                    raise
                refusal = str(error)
            await self._end_trial(step.number)
            if refusal:
                return refusal
        for volume in remaining:
            await self._put_back(step, volume)
        done = CopyRecord(number=step.number, state="restored", suffix=step.suffix)
        for volume in volumes:
            if await self._copies.read(volume) != done:
                await self._copies.set_aside(volume, volume.name + step.suffix)
                await self._copies.write(volume, done)
            await self._copies.remove(volume)
        return ""

    async def _objection(self, step: Step, volumes: list[LocalVolume]) -> str:
        """Return why the copies must not be put back, or "". No restore begins without passing this."""
        for volume in volumes:
            record = await self._copies.read(volume)
            if record is None or record.number != step.number or record.state in ("copying", "restored"):
                return f"the node no longer has the copy of volume {volume.name}"
        await self._require_idle(step)
        if step.requested:
            return ""
        trial = self._trials.get(step.number)
        return UNWATCHED if trial is None else await trial.check(final=True)

    async def _put_back(self, step: Step, volume: LocalVolume) -> None:
        replaced = await self._copies.identity(volume)
        intent = CopyRecord(number=step.number, state="restoring", suffix=step.suffix, replaced=replaced)
        await self._copies.write(volume, intent)
        await self._require_idle(step)
        await self._copies.put_back(volume, volume.name + step.suffix)

    async def _is_back(self, volume: LocalVolume, suffix: str) -> bool:
        """Return whether the restore with this suffix has replaced the volume's data."""
        record = await self._copies.read(volume)
        if record is None or record.suffix != suffix:
            return False
        return record.state == "restored" or record.replaced != await self._copies.identity(volume)
