"""Inspects and watches the volumes that tasks' images declare (see `plan.agent.tasks.image_volumes`)."""

import asyncio
import logging
from collections.abc import Callable

from msgspec.structs import replace

from swarmpy.model.lifecycle import TERMINAL
from swarmpy.plan.agent.tasks.model import ImageVolumes, Inspected, InspectVolumes, LocalTask
from swarmpy.ports import EngineError, EngineUnavailableError, VolumeError, Volumes
from swarmpy.ports.volumes import ImagePath
from swarmpy.streams.timers import coalesced

logger = logging.getLogger(__name__)

MIN_INTERVAL, MAX_INTERVAL = 2.0, 120.0
"""Seconds between looks at the volumes that are still empty."""
IDLE_FACTOR = 500
"""The pause is this many times as long as the last look, which is slow if an image ships many files.

It at most doubles each time, so that one stall of the node delays no report by minutes.
"""


class ImageVolumeMonitor:
    """Maintains `LocalTask.inspected`. `wake` requests a new plan.

    A volume is watched only until its first write. So it causes at most one more report, and a node without
    empty volumes does nothing.
    """

    def __init__(
        self, volumes: Volumes | None, tasks: dict[str, LocalTask], wake: Callable[[], None]
    ) -> None:
        self._volumes = volumes
        self._tasks = tasks
        self._wake = wake
        self._poller: asyncio.Task[None] | None = None

    async def inspect(self, action: InspectVolumes) -> None:
        """Inspect a task's volumes. Raises EngineUnavailableError; no other failure may stop the task."""
        kept: tuple[str, ...] = ()
        try:
            if self._volumes is not None:
                await _follow_image(self._volumes, action)
                kept = await _kept_files(self._volumes, action)
        except EngineUnavailableError:
            raise
        except (EngineError, VolumeError) as error:
            logger.warning("cannot inspect an image's volumes: image=%s error=%s", action.image_id, error)
        inspected = Inspected(await self._empty(action.volumes), action.is_final, kept, action.followed)
        if (local := self._tasks.get(action.key)) is not None:
            self._tasks[action.key] = replace(local, inspected=inspected)
        if self._watched() and (self._poller is None or self._poller.done()):
            self._poller = asyncio.create_task(self._poll(), name="empty-volumes")

    def stop(self) -> None:
        """Stop watching. The volumes are inspected again if the worker restarts."""
        if self._poller is not None:
            self._poller.cancel()
        for key in self._watched():
            self._tasks[key] = replace(self._tasks[key], inspected=None)

    def _watched(self) -> dict[str, Inspected]:
        live = (local for local in self._tasks.values() if local.status.state not in TERMINAL)
        inspected = {local.id: local.inspected for local in live if local.inspected is not None}
        return {key: one for key, one in inspected.items() if one.empty and not one.is_final}

    async def _poll(self) -> None:
        clock = asyncio.get_running_loop().time
        interval = MIN_INTERVAL
        while self._watched():
            await asyncio.sleep(coalesced(interval))
            started = clock()
            for key, before in self._watched().items():
                empty = await self._empty(before.empty)
                local = self._tasks.get(key)
                if empty != before.empty and local is not None and local.inspected is before:
                    self._tasks[key] = replace(local, inspected=replace(before, empty=empty))
                    self._wake()
            interval = min(max(MIN_INTERVAL, IDLE_FACTOR * (clock() - started)), 2 * interval, MAX_INTERVAL)

    async def _empty(self, volumes: ImageVolumes) -> ImageVolumes:
        """Return the volumes to which no task has written. One that cannot be read may hold data."""
        empty = []
        for path, name in volumes:
            try:
                if self._volumes is not None and not await self._volumes.is_written(name):
                    empty.append((path, name))
            except (EngineError, VolumeError) as error:
                logger.info("cannot read a volume, so it counts as data: volume=%s error=%s", name, error)
        return tuple(empty)


async def _follow_image(volumes: Volumes, action: InspectVolumes) -> None:
    for path, name in action.created:
        await volumes.adopt_image_files(name, ImagePath(action.image_id, path))
    if action.is_final:
        return
    for path, name in action.followed.volumes:
        files_of = ImagePath(action.image_id, path, action.followed.owner)
        await volumes.adopt_image_files(name, files_of)  # for a task that an earlier version started
        if action.followed.rivals:
            await volumes.update_image_files(name, files_of)


async def _kept_files(volumes: Volumes, action: InspectVolumes) -> tuple[str, ...]:
    owners = {item: "" for item in action.volumes if item not in action.created}
    owners |= dict.fromkeys(action.followed.volumes, action.followed.owner)
    found: list[str] = []
    for (path, name), owner in owners.items():
        found += [path + file for file in await volumes.kept_files(name, owner)]
    return tuple(found)
