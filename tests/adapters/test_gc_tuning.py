"""What stays is walked through once, and garbage is found all the same."""

from __future__ import annotations

import asyncio
import gc
import weakref
from collections.abc import Iterator

import pytest

from swarmpy.adapters import gc_tuning as module
from swarmpy.adapters.gc_tuning import GcTuner, rss_bytes

pytestmark = pytest.mark.slow


class Thing:
    """One that only the collector frees."""

    def __init__(self, size: int = 0) -> None:
        self.me, self.data = self, bytearray(size)


@pytest.fixture(autouse=True)
def heap() -> Iterator[GcTuner]:
    was = gc.isenabled()
    gc.disable()  # collections are the test's own
    heap = GcTuner()
    heap.install()
    yield heap
    gc.callbacks.remove(heap._on_collection)
    gc.unfreeze()
    if was:
        gc.enable()
    assert gc.get_freeze_count() == 0


def test_a_collection_looks_only_at_what_came_since_the_last() -> None:
    before = gc.get_freeze_count()
    stay = [Thing() for _ in range(1000)]
    gc.collect()
    assert gc.get_freeze_count() >= before + 1000
    assert len(gc.get_objects()) < 1000
    assert len(stay) == 1000


def test_new_garbage_is_found_at_once() -> None:
    gone: list[int] = []
    weakref.finalize(Thing(), gone.append, 1)
    gc.collect()
    assert gone == [1]


async def test_garbage_that_was_set_aside_is_found_as_memory_grows_and_in_time(
    heap: GcTuner, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A few objects can hold much: the journal of a log that was stopped, for one."""
    monkeypatch.setattr(module, "CHECK_INTERVAL", 0.01)
    watching = asyncio.create_task(heap.run())
    for large in (True, False):
        gone: list[int] = []
        thing = Thing(rss_bytes() if large else 0)
        weakref.finalize(thing, gone.append, 1)
        gc.collect()
        del thing
        gc.collect()
        assert gone == []
        if not large:
            await asyncio.sleep(0.1)
            assert gone == []
            monkeypatch.setattr(module, "FULL_GC_INTERVAL", 0.0)
        async with asyncio.timeout(10):
            while not gone:
                await asyncio.sleep(0.01)
    watching.cancel()
    await asyncio.gather(watching, return_exceptions=True)
