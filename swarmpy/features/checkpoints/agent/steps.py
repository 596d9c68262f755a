"""Takes the steps of checkpoints on a node, in an order that a crash at any point leaves repeatable.

A copy is valid only while its record says that it is complete. A restore first records which data it
replaces, so that a second attempt can tell whether the first got that far. Once one volume is restored, all
the other volumes of the checkpoint must be restored too.
"""

import asyncio
from contextlib import suppress

from msgspec.structs import replace

from swarmpy.agent.local_state import LocalState
from swarmpy.features.checkpoints.agent.trial import UNWATCHED, Trial
from swarmpy.features.checkpoints.port import CheckpointPorts
from swarmpy.features.snapshots.agent import holds
from swarmpy.model.errors import FailedPrecondition, Unavailable
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.streams.checkpoints import Outcome, Step
from swarmpy.model.streams.snapshots import CopyRecord
from swarmpy.model.streams.volumes import LocalVolume, check_access
from swarmpy.ports import EngineError, VolumeError, Volumes

MAX_PASSES = 3
REHEARSAL_SHARE = 2 / 3
"""The part of the time limit within which a pass must end while the old task still serves."""
TOO_SLOW = "completing it would make held requests time out (see the route option hold-timeout)"


class StepRunner:
    """Runs one step at a time for each volume. It also begins and ends the entries of `trials`."""

    def __init__(
        self, ports: CheckpointPorts, volumes: Volumes, state: LocalState, trials: dict[int, Trial]
    ) -> None:
        self._live = ports.live
        self._exchange = ports.exchange
        self._monitor = ports.monitor
        self._volumes = volumes
        self._state = state
        self._trials = trials

    async def run(self, step: Step) -> Outcome:
        """Run a step. If this raises an error, the caller must repeat the step."""
        async with self._live.locks.held(step.volumes):
            volumes = await self._find(step)
            async with self._live.reserving(volumes):
                if step.action == "discard":
                    await self._discard(step, volumes)
                    return Outcome(end=True)
                if len(volumes) < len(step.volumes):
                    return Outcome(end=True, refusal="the volume has disappeared from its node")
                if not all(volume.on_disk for volume in volumes):
                    raise Unavailable("the volume's files are not mounted")
                if step.action == "restore":
                    return await self._restore(step, volumes)
                return Outcome(end=True, refusal=await self._copy(step, volumes))

    async def _find(self, step: Step) -> list[LocalVolume]:
        return [volume for volume in await self._volumes.find() if volume.name in step.volumes]

    async def _require_idle(self, step: Step) -> None:
        for volume in await self._find(step):
            check_access(volume, idle=True)

    async def _end_trial(self, number: int) -> None:
        if trial := self._trials.pop(number, None):
            await trial.end()

    # ---- copying

    async def _copy(self, step: Step, volumes: list[LocalVolume]) -> str:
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

    async def _precopy(self, step: Step, volumes: list[LocalVolume]) -> None:
        """Copy the volumes while the old task serves. Raises TimeoutError if the last pass would be too slow.

        A copy that an earlier snapshot has yet to store is set aside first.
        """
        unstored = {}
        for volume in volumes:
            record = await self._live.read_record(volume)
            if record and record.number == step.number and record.state != "copying":
                return  # a late request from an earlier leader
            if record and record.number < step.number and (volume.name, record.number) in step.holds.copies:
                unstored[volume.name] = record.number
        measured = []
        for volume in volumes:
            # A copy that is set aside is not overwritten, so it frees no space.
            aside = step.number if volume.name in unstored else 0
            measured.append(replace(volume, size=await self._volumes.size(volume), aside=aside))
        await self._exchange.check_room(measured, step.threshold)
        for volume in volumes:
            if volume.name in unstored:
                await self._live.set_aside(volume, unstored[volume.name])
            await self._invalidate(volume, step.number)
        clock = asyncio.get_running_loop().time
        for _ in range(MAX_PASSES):
            began = clock()
            for volume in volumes:
                await self._live.update_copy(volume, lambda _: None)
            if clock() - began <= step.seconds * REHEARSAL_SHARE:
                break
        else:
            raise TimeoutError
        # Writing the record flushes the copy, which leaves less to flush while the task is down.
        for volume in volumes:
            await self._live.write_record(volume, CopyRecord(number=step.number, state="copying"))

    async def _complete(self, step: Step, volumes: list[LocalVolume]) -> None:
        """Make the copies exact with a last pass, while no task uses the volumes.

        The access monitor starts first, so that it sees every write that the copies lack.
        """
        local = self._state.tasks.get(step.task)
        if local is None or local.assigned.desired >= TaskState.RUNNING:
            raise Unavailable("the new task does not wait for the copy")
        await self._end_trial(step.number)
        self._trials[step.number] = Trial(local.assigned.service_id, await self._monitor(step.volumes))
        await self._require_idle(step)
        for volume in volumes:
            await self._invalidate(volume, step.number)
        async with asyncio.timeout(step.seconds):
            await holds.last_pass(self._live, volumes)
        await self._require_idle(step)
        local = self._state.tasks.get(step.task)
        if local is None or local.assigned.desired >= TaskState.RUNNING:
            raise Unavailable("the new task has not waited for the copy")
        for volume in volumes:
            await self._live.write_record(volume, CopyRecord(number=step.number, state="complete"))

    async def _invalidate(self, volume: LocalVolume, number: int) -> None:
        """Record that the copy is about to change.

        If an abandoned restore has already replaced the volume's data, the replaced data is set aside first.
        """
        record = await self._live.read_record(volume)
        if record is not None and record.number > number:
            raise VolumeError("a later update has a copy already")
        was_abandoned = record is not None and record.state == "restoring" and volume.on_disk
        if record is not None and was_abandoned and await self._is_back(volume, record.suffix):
            await self._exchange.set_aside(volume, record.suffix)
            await self._hold_replaced(record.suffix, volume, is_complete=True)
        if record != CopyRecord(number=number, state="copying"):
            await self._live.write_record(volume, CopyRecord(number=number, state="copying"))

    async def _discard(self, step: Step, volumes: list[LocalVolume]) -> None:
        await self._end_trial(step.number)
        for volume in volumes:
            await holds.sweep(self._live, volume, step.holds)
            record = await self._live.read_record(volume)
            if record is not None and record.number != step.number:
                continue
            if record is not None and record.state == "restoring":
                await self._invalidate(volume, step.number)
            elif (volume.name, step.number) in step.holds.copies:  # its snapshot has yet to store it
                continue
            await self._live.forget_record(volume)
            if not step.keeps_copies:
                await self._live.remove_copy(volume)

    # ---- restoring

    async def _restore(self, step: Step, volumes: list[LocalVolume]) -> Outcome:
        remaining = [volume for volume in volumes if not await self._is_back(volume, step.suffix)]
        missing = [volume.name for volume in remaining if not await self._has_copy(step, volume)]
        refusal = f"the node no longer has the copy of volume {missing[0]}" if missing else ""
        if len(remaining) == len(volumes):
            refusal = refusal or await self._put_back_first(step, remaining.pop(0))
            await self._end_trial(step.number)
            if refusal:
                return Outcome(end=True, refusal=refusal)
        elif refusal:
            raise Unavailable(refusal)
        for volume in remaining:
            await self._put_back(step, volume)
        done = CopyRecord(number=step.number, state="restored", suffix=step.suffix)
        for volume in volumes:
            if await self._live.read_record(volume) != done:
                await self._exchange.set_aside(volume, step.suffix)
                await self._hold_replaced(step.suffix, volume, is_complete=True)
                await self._live.write_record(volume, done)
            await self._live.remove_copy(volume)
        return Outcome(end=True)

    async def _hold_replaced(self, suffix: str, volume: LocalVolume, *, is_complete: bool) -> None:
        """Record the replaced data as a local copy. No cleanup removes that copy while it is incomplete."""
        if suffix.isdecimal():
            record = CopyRecord(number=int(suffix), state="complete" if is_complete else "copying")
            await self._live.write_record(replace(volume, aside=record.number), record)

    async def _has_copy(self, step: Step, volume: LocalVolume) -> bool:
        record = await self._live.read_record(volume)
        return (
            record is not None and record.number == step.number and record.state in ("complete", "restoring")
        )

    async def _put_back_first(self, step: Step, volume: LocalVolume) -> str:
        """Restore the first volume and return "", or return why the copies must not be put back.

        Every restore begins here, so these checks cover the other volumes too.
        """
        try:
            await self._require_idle(step)
            if not step.requested:
                trial = self._trials.get(step.number)
                exposure = UNWATCHED if trial is None else await trial.check(final=True)
                if exposure:
                    return exposure
            await self._put_back(step, volume)
        except (VolumeError, EngineError, FailedPrecondition) as error:
            if await self._is_back(volume, step.suffix):
                raise
            with suppress(VolumeError):  # otherwise the copy stays held until it is discarded
                await self._live.write_record(volume, CopyRecord(number=step.number, state="complete"))
            return str(error)
        return ""

    async def _put_back(self, step: Step, volume: LocalVolume) -> None:
        replaced = await self._exchange.identity(volume)
        intent = CopyRecord(number=step.number, state="restoring", suffix=step.suffix, replaced=replaced)
        await self._hold_replaced(step.suffix, volume, is_complete=False)
        await self._live.write_record(volume, intent)
        await self._require_idle(step)
        await self._exchange.put_back(volume, step.suffix)

    async def _is_back(self, volume: LocalVolume, suffix: str) -> bool:
        """Return whether the restore with this suffix has replaced the volume's data."""
        record = await self._live.read_record(volume)
        if record is None or record.suffix != suffix:
            return False
        return record.state == "restored" or record.replaced != await self._exchange.identity(volume)
