"""Measures the host, reports changes of its disks' state, and keeps the ledger of swarmpy's images."""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager, suppress

from swarmpy.agent.backoff import Backoff
from swarmpy.agent.local_state import LocalState
from swarmpy.features.disks.agent import journal
from swarmpy.features.disks.plan import ledger, pressure
from swarmpy.features.disks.plan.needs import image_key, image_keys
from swarmpy.features.disks.port import DiskPorts, EngineStorage
from swarmpy.model.disks import FILLING, DiskPressure
from swarmpy.model.images import id_in_tag
from swarmpy.model.lifecycle import TERMINAL
from swarmpy.model.specs import template_view
from swarmpy.model.streams.disks import ENGINE, NodeUsage
from swarmpy.ports import Clock, Disk, EngineError
from swarmpy.streams.timers import coalesced

logger = logging.getLogger(__name__)

RELEASE_TIMEOUT = 4.0
"""Seconds to wait for BuildKit to release a build's cache, which it does after its client has ended."""
NO_SPACE = "no space left on device"


async def wait_for_release(storage: EngineStorage) -> None:
    """Wait briefly until no build cache record is in use. Until then, it seems to be another build's."""
    with suppress(EngineError, TimeoutError):
        async with asyncio.timeout(RELEASE_TIMEOUT):
            while any(item.in_use for item in await storage.build_cache()):  # noqa: ASYNC110  no event exists
                await asyncio.sleep(0.25)


class DiskMonitor:
    """Maintains `usage`, `pressure` and `ledger`, and calls `on_change` when `pressure` changes."""

    def __init__(
        self,
        ports: DiskPorts,
        disk: Disk,
        clock: Clock,
        state: LocalState,
        on_change: Callable[[DiskPressure | None], None],
    ) -> None:
        self.host = ports.host
        self.storage = ports.storage
        self.state = state
        self._disk = disk
        self._clock = clock
        self._on_change = on_change
        self.usage = NodeUsage()
        self.is_starved = False
        """Whether an image did not fit. The next cleanup then removes all that it may."""
        self._saved = journal.SavedDisks()
        self.pressure = self._saved.pressure
        self.ledger = self._saved.ledger
        self._threshold = 0
        self._is_reset = False
        """Whether the threshold has changed, so that a disk below the new one is no longer filling."""
        self._in_use: set[str] = set()
        self._lock = asyncio.Lock()
        self._wake = asyncio.Event()
        self._backoff = Backoff(logger)

    async def restore(self) -> None:
        """Load what the last run has saved, so that a restart changes nothing in the cluster state."""
        saved = self._saved = await self._disk.run_blocking(lambda: journal.load_disks(self._disk))
        self.pressure, self.ledger, self._threshold = saved.pressure, saved.ledger, saved.threshold

    def set_threshold(self, threshold: int) -> None:
        """Apply the cluster's setting."""
        if threshold != self._threshold:
            self._threshold = threshold
            self._is_reset = True
            self._wake.set()

    async def run(self) -> None:
        """Poll until cancelled."""
        while True:
            self._wake.clear()
            await self.poll()
            with suppress(TimeoutError):
                async with asyncio.timeout(coalesced(pressure.poll_interval(self.usage.disks))):
                    await self._wake.wait()

    async def poll(self) -> NodeUsage:
        """Measure now, report and save what has changed, and return the figures."""
        async with self._lock:
            self.usage = await self.host.measure()
            mark = pressure.low_mark(self._threshold)
            if any(disk.owner == ENGINE and disk.percent >= mark for disk in self.usage.disks):
                await self.host.free_copies(mark)
                self.usage = await self.host.measure()
            self._assess()
            if (wanted := self.wanted_images()) != self._in_use:
                self.ledger = ledger.with_uses(self.ledger, self._clock.now(), wanted | self._in_use)
                self._in_use = wanted
            state = journal.SavedDisks(ledger=self.ledger, pressure=self.pressure, threshold=self._threshold)
            if state != self._saved and await self._backoff.save(
                "image ledger", self._disk, journal.save_disks, state
            ):
                self._saved = state
            return self.usage

    def wanted_images(self) -> set[str]:
        """Return the keys of the images of the tasks that have not ended."""
        live = {
            local.assigned.template
            for local in self.state.tasks.values()
            if local.status.state not in TERMINAL
        }
        return {key for template in live for key in image_keys(template_view(template).container)}

    def _assess(self) -> None:
        disks = self.usage.disks
        is_full = self.pressure and self.pressure.is_full
        previous = None if self._is_reset and not is_full else self.pressure
        self._is_reset = False
        found = pressure.assess(disks, self._threshold, previous)
        if found is None and self.is_starved and self._threshold and disks:
            found = DiskPressure(FILLING, disks[0].path)
        if found != self.pressure:
            self.pressure = found
            logger.info("disk state changed: state=%r", found.text if found else "enough space")
            self._on_change(found)

    @asynccontextmanager
    async def fetching(self, reference: str) -> AsyncIterator[None]:
        """Record the image that the block pulls or loads. Raises EngineError."""
        is_pushed = id_in_tag(reference)
        known = self.ledger
        before = [] if is_pushed else await self.storage.images()
        try:
            yield
        except EngineError as error:
            self.is_starved |= NO_SPACE in str(error) and self._threshold > 0
            self._wake.set()
            raise
        if not is_pushed:
            with suppress(EngineError):  # removed already; the task is then prepared again
                image_id, _ = await self.storage.identify(reference)
                current = ledger.without_missing(self.ledger, known, before)
                self.ledger = ledger.with_pull(current, before, reference, image_id)
        self.ledger = ledger.with_uses(self.ledger, self._clock.now(), [is_pushed or image_key(reference)])
        self._wake.set()

    async def record_build(self, seconds: float, tags: Iterable[str], steps: Iterable[str] | None) -> None:
        """Record what a build of the last `seconds` has left. Raises EngineError.

        `steps` are the images that the classic builder named, or None if BuildKit ran the build.
        """
        started_at = self._clock.now() - int(seconds * 1e9)
        if steps is None:
            await wait_for_release(self.storage)
        now = self._clock.now()
        tagged = await self._identify(tags)
        found = await self._identify(steps or ())
        created = {key for key, at in (*tagged.values(), *found.values()) if at >= started_at}
        ids = {tag: key for tag, (key, _) in tagged.items()}
        self.ledger = ledger.with_build(self.ledger, now, created, ids)
        if steps is None:
            unknown = [item for item in await self.storage.images() if ledger.is_foreign(self.ledger, item)]
            recent = await self._identify(
                item.id for item in unknown if item.created_at >= started_at - 10**9
            )
            alone = all(at < started_at for _, at in recent.values())
            records = [item for item in await self.storage.build_cache() if item.used_at <= now]
            self.ledger = ledger.with_cache(self.ledger, started_at, records, alone=alone)
        await self.poll()

    async def _identify(self, references: Iterable[str]) -> dict[str, tuple[str, int]]:
        found = {}
        for reference in references:
            with suppress(EngineError):  # a failed build has no tag
                found[reference] = await self.storage.identify(reference)
        return found
